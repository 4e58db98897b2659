//! Commands that read, modify or watch one node.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use zk_client::{Client, EventKind, Mode, Parents};

use crate::connect::{Common, at_least_one_millisecond};
use crate::error::{Context, Error, Exit, REQUEST_SIZE_HINT, Result};
use crate::nodes::walk::Walk;
use crate::nodes::{acl, delete, show};
use crate::output::{escape, escape_multiline, print_json, print_line, to_json, write_stdout};
use crate::{input, platform, progress};

const OUTPUT_CHUNK_BYTES: usize = 8192;

/// The node commands.
#[derive(Subcommand)]
pub enum NodeCommand {
    /// List the children of a node.
    Ls {
        /// Path of the node.
        #[arg(default_value = "/", value_parser = crate::arguments::parse_directory)]
        path: String,
        /// List the whole subtree, as full paths.
        #[arg(short, long)]
        recursive: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Print the data of a node: unchanged to a pipe or file, escaped to a terminal.
    Get {
        /// Path of the node.
        path: String,
        #[command(flatten)]
        common: Common,
    },
    /// Print the metadata of a node.
    Stat {
        /// Path of the node.
        path: String,
        #[command(flatten)]
        common: Common,
    },
    /// Create a node, and print its path.
    Create {
        /// Path of the node.
        path: String,
        /// The data; `-` reads standard input.
        #[arg(default_value = "", hide_default_value = true)]
        data: String,
        /// Create missing parents.
        #[arg(short, long)]
        parents: bool,
        /// Append a sequence number to the name.
        #[arg(short, long)]
        sequential: bool,
        /// Create a container, which the server deletes some time after its last child is deleted.
        #[arg(long, conflicts_with_all = ["sequential", "ttl"])]
        container: bool,
        /// Delete the node once it has no children and was not modified for this long, such as `90s` or
        /// `2h`. Requires servers with `extendedTypesEnabled=true`.
        #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
        ttl: Option<Duration>,
        /// ACL of the node and its missing parents, such as `auth::cdrwa`. Default: that of the nearest ancestor.
        #[arg(long, value_parser = acl::parse_list)]
        acl: Option<acl::AclList>,
        #[command(flatten)]
        common: Common,
    },
    /// Set the data of a node.
    Set {
        /// Path of the node.
        path: String,
        /// The data; `-` reads standard input.
        data: String,
        /// Fail unless the data has this version (`dataVersion` of `zk stat`).
        #[arg(long, value_name = "VERSION")]
        if_version: Option<i32>,
        /// Erase the data if standard input is empty.
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Delete a node.
    #[command(visible_alias = "rm")]
    Delete {
        /// Path of the node.
        path: String,
        /// Delete the whole subtree.
        #[arg(short, long, conflicts_with = "if_version")]
        recursive: bool,
        /// Keep the node, and delete those of its children whose names begin with this text.
        #[arg(long, value_name = "TEXT", conflicts_with = "if_version", value_parser = NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        /// Only list the children that --prefix selects.
        #[arg(long, requires = "prefix", conflicts_with = "if_version")]
        dry_run: bool,
        /// Fail unless the data has this version (`dataVersion` of `zk stat`).
        #[arg(long, value_name = "VERSION")]
        if_version: Option<i32>,
        /// Delete the subtree even if it is a whole chroot, or other sessions have ephemeral nodes in it.
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Print a line for every change of a node, until interrupted.
    Watch {
        /// Path of the node, which need not exist.
        path: String,
        /// Watch the whole subtree.
        #[arg(short, long)]
        recursive: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Print the authenticated identities of the session, one `scheme:id` per line.
    Whoami {
        #[command(flatten)]
        common: Common,
    },
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|error| error.to_string()).and_then(at_least_one_millisecond)
}

impl NodeCommand {
    fn common(&self) -> &Common {
        match self {
            NodeCommand::Ls { common, .. }
            | NodeCommand::Get { common, .. }
            | NodeCommand::Stat { common, .. }
            | NodeCommand::Create { common, .. }
            | NodeCommand::Set { common, .. }
            | NodeCommand::Delete { common, .. }
            | NodeCommand::Watch { common, .. }
            | NodeCommand::Whoami { common } => common,
        }
    }

    /// The data to write, from the argument or standard input.
    fn data(&self) -> Result<Vec<u8>> {
        match self {
            NodeCommand::Create { data, .. } | NodeCommand::Set { data, .. } if data == "-" => {
                let limit = self.common().max_request_bytes;
                input::read_stdin(limit)?.ok_or_else(|| {
                    format!("standard input exceeds the request limit of {limit} bytes; {REQUEST_SIZE_HINT}")
                        .into()
                })
            }
            NodeCommand::Create { data, .. } | NodeCommand::Set { data, .. } => Ok(data.clone().into_bytes()),
            _ => Ok(Vec::new()),
        }
    }
}

fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Runs a node command. Scripts rely on these commands exiting with 1 after any failure.
pub fn run(command: NodeCommand) -> Result<ExitCode> {
    let data = command.data()?;
    let result = command.common().run(async |zk| execute(zk, &command, data).await);
    result.map(|()| ExitCode::SUCCESS).map_err(|error| error.with_exit(Exit::Failure))
}

/// Prints the paths as they arrive, and stops when the reader leaves.
async fn list_subtree(zk: &Client, root: &str, json: bool) -> Result<()> {
    let (mut walk, mut text, mut separator) = (Walk::new(zk, root), String::new(), '[');
    while let Some(node) = walk.next().await? {
        node.stat?;
        match json {
            true => {
                text += &format!("{}{}", std::mem::replace(&mut separator, ','), to_json(&node.path.into()))
            }
            false => text += &format!("{}\n", escape(&node.path)),
        }
        if text.len() >= OUTPUT_CHUNK_BYTES
            && !write_stdout(|out| out.write_all(std::mem::take(&mut text).as_bytes()))?
        {
            return Ok(());
        }
    }
    write_stdout(|out| write!(out, "{text}{}", if json { "]\n" } else { "" }))?;
    Ok(())
}

async fn execute(zk: &Client, command: &NodeCommand, data: Vec<u8>) -> Result<()> {
    let json = command.common().json;
    match command {
        NodeCommand::Ls { path, recursive: false, .. } => {
            let (mut names, _) = zk.children(path).await?;
            names.sort_unstable();
            show::names(&names, json)?;
        }
        NodeCommand::Ls { path, recursive: true, .. } => list_subtree(zk, path, json).await?,
        NodeCommand::Get { path, .. } => {
            let (data, stat) = zk.get(path).await?;
            if json {
                print_json(&show::node(path, Some(&data), &stat))?;
            } else {
                print_data(&data)?;
            }
        }
        NodeCommand::Stat { path, .. } => {
            let stat = zk.exists(path).await?.ok_or_else(|| Error::no_node(path))?;
            match json {
                true => print_json(&show::node(path, None, &stat))?,
                false => print_line(&show::stat(&stat))?,
            }
        }
        NodeCommand::Create { path, parents, sequential, container, ttl, acl, .. } => {
            let acl = match acl {
                Some(acl) => acl.clone(),
                None => acl::inherited(zk, path)
                    .await
                    .context("cannot inherit the ACL of the parent (--acl sets one)")?,
            };
            let zk = zk.with_default_acl(acl);
            let mode = match (container, ttl) {
                (true, _) => Mode::Container,
                (false, Some(ttl)) => Mode::Ttl(*ttl),
                (false, None) => Mode::Persistent,
            };
            let mut create = zk.create(path, data).mode(mode);
            if *sequential {
                create = create.sequential();
            }
            if *parents {
                create = create.parents(Parents::Persistent);
            }
            let created = create.await.map_err(|error| match error.is_node_exists() {
                true if *sequential => Error::from(error)
                    .with_hint("the parent's sequence numbers may be exhausted; see `zk renumber --help`"),
                true => Error::from(error).with_hint("`zk set` changes its data"),
                false => error.into(),
            })?;
            match json {
                true => print_json(&show::node(&created.path, None, &created.stat))?,
                false => print_line(&escape(&created.path))?,
            }
        }
        NodeCommand::Set { path, data: argument, if_version, force, .. } => {
            // In `generate | zk set PATH -`, empty input usually means that the first command failed.
            if argument == "-"
                && data.is_empty()
                && !force
                && zk.exists(path).await.is_ok_and(|stat| stat.is_some_and(|stat| stat.data_length > 0))
            {
                return Err(
                    format!("standard input is empty; pass --force to erase the data of {path}").into()
                );
            }
            let mut set = zk.set(path, data);
            if let Some(version) = if_version {
                set = set.version(*version);
            }
            let stat = set.await?;
            if json {
                print_json(&show::node(path, None, &stat))?;
            }
        }
        NodeCommand::Delete { path, prefix: Some(prefix), recursive, dry_run, force, .. } => {
            let paths = delete::children_with_prefix(zk, path, prefix).await?;
            if *dry_run {
                show::names(&paths, json)?;
            } else {
                delete::all(zk, &paths, *recursive, is_interactive() && !force).await?;
            }
        }
        NodeCommand::Delete { path, recursive, if_version, force, .. } => {
            if *recursive && !force {
                delete::check(zk, path, is_interactive()).await?;
            }
            let mut delete = zk.delete(path);
            if let Some(version) = if_version {
                delete = delete.version(*version);
            }
            if *recursive {
                delete = delete.recursive();
            }
            let _spinner = recursive.then(|| progress::waiting("Deleting"));
            delete.await.map_err(|error| match recursive {
                true => delete::explain(error.into()),
                false => error.into(),
            })?;
        }
        NodeCommand::Watch { path, recursive, .. } => tokio::select! {
            watched = watch(zk, path, *recursive, json) => watched?,
            // `zk watch | head -1` must not wait for a second event.
            () = platform::stdout_reader_gone() => {}
        },
        NodeCommand::Whoami { .. } => {
            let identities = zk.who_am_i().await?.into_iter().map(|(scheme, id)| format!("{scheme}:{id}"));
            show::names(&identities.collect::<Vec<_>>(), json)?;
        }
    }
    Ok(())
}

async fn watch(zk: &Client, path: &str, recursive: bool, json: bool) -> Result<()> {
    let watch = zk.watch(path);
    let mut events = if recursive { watch.recursive().await? } else { watch.await? };
    while let Some(event) = events.next().await {
        let text = show::event(&event, json);
        if !write_stdout(|out| writeln!(out, "{text}"))? {
            break;
        }
        if event.kind == EventKind::Closed {
            // Returns the error that closed the client.
            zk.connected().await?;
        }
    }
    Ok(())
}

/// Prints data unchanged to a pipe or file. A terminal gets escaped text and a final newline.
fn print_data(data: &[u8]) -> io::Result<()> {
    if io::stdout().is_terminal() && !data.is_empty() {
        return print_line(&escape_multiline(data.strip_suffix(b"\n").unwrap_or(data)));
    }
    write_stdout(|out| out.write_all(data)).map(drop)
}
