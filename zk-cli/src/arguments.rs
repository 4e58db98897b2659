//! Conventions that apply to every subcommand: `ZK_CONNECT`, `-R`, and connection options before the subcommand.

use std::convert::Infallible;
use std::ffi::OsString;

use clap::{Args, Command, Parser};

use crate::connect::{Common, address_from_env};

/// The end of `zk --help`.
pub const HELP: &str = "Commands connect to --connect SERVERS, or else to $ZK_CONNECT, or else to 127.0.0.1:2181. \
                        Connection options and --json may also precede the command. `zk COMMAND --help` lists them.";

/// The command-line definition of `T`, with the conventions applied.
pub fn command<T: Parser>() -> Command {
    with_conventions(T::command(), address_from_env().map(|address| &*address.leak()))
}

/// Parses the process's arguments. Exits after printing help or a usage error.
pub fn parse<T: Parser>() -> T {
    let mut command = command::<T>();
    let args = move_leading_options(&command, std::env::args_os());
    let mut matches = command.try_get_matches_from_mut(args).unwrap_or_else(|error| error.exit());
    T::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Removes trailing slashes from the path of a subtree that is only read. Commands that change a node must not use
/// this, because `/app/$NAME` with an empty variable would then address `/app`.
pub fn trim_directory(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" if !path.is_empty() => "/",
        trimmed => trimmed,
    }
}

/// [`trim_directory`] as a value parser.
pub fn parse_directory(path: &str) -> Result<String, Infallible> {
    Ok(trim_directory(path).to_owned())
}

/// `address` becomes a default value, so that a `--config` file's client port takes precedence over it.
fn with_conventions(command: Command, address: Option<&'static str>) -> Command {
    command
        .mut_args(|arg| match (arg.get_long(), address) {
            (Some("connect"), Some(address)) => arg.default_value(address),
            (Some("recursive"), _) => arg.visible_short_alias('R'),
            _ => arg,
        })
        .mut_subcommands(|subcommand| with_conventions(subcommand, address))
}

/// Rewrites `zk --connect A job list` as `zk job list --connect A`. Global options would not do: some subcommands
/// lack these options, and `bench` defines them differently.
fn move_leading_options(root: &Command, mut args: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let common = Common::augment_args(Command::new("common"));
    let mut result: Vec<_> = args.next().into_iter().collect();
    let (mut command, mut options, mut unknown) = (root, Vec::new(), None);
    while command.has_subcommands()
        && let Some(arg) = args.next()
    {
        // zkCli's spelling.
        let arg = if arg == "-server" { "--connect".into() } else { arg };
        let text = arg.to_string_lossy().into_owned();
        let name = text.strip_prefix("--").and_then(|option| option.split('=').next());
        if let Some(option) = common.get_arguments().find(|option| option.get_long() == name) {
            options.push(arg);
            if option.get_action().takes_values() && !text.contains('=') {
                options.extend(args.next());
            }
        } else if let Some(subcommand) = command.find_subcommand(&arg) {
            command = subcommand;
            result.push(arg);
        } else {
            unknown = Some(arg);
            break;
        }
    }
    // Without its subcommand nothing runs, and the options would only obscure the help or the error.
    if !command.is_subcommand_required_set() {
        result.append(&mut options);
    }
    result.extend(unknown.into_iter().chain(args));
    result
}
