//! Who may use the console: the options that grant access, and the identity of a request.

pub mod origin;
mod tokens;

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::PathBuf;

use clap::Args;
use hyper::header::HeaderName;
use hyper::{HeaderMap, StatusCode};

use self::tokens::{Format, TokenFile, is_same};
use crate::commands::digest::random_secret;
use crate::error::{Error, Exit, Result};
use crate::output::note;

/// The page sends its token here, because a proxy may use `Authorization` for a login of its own.
const TOKEN_HEADER: &str = "x-console-token";
const PROXY_SECRET_HEADER: &str = "x-console-proxy-secret";
const MAX_USER_BYTES: usize = 256;
pub const HEADING: &str = "Access";

#[derive(Args)]
pub struct AccessArgs {
    /// Let the printed token make changes: to nodes and ACLs, to jobs and their queues, to providers and to sessions.
    #[arg(long, conflicts_with_all = ["read_token_file", "write_token_file", "user_header"], help_heading = HEADING)]
    write: bool,
    /// File of read-only tokens, one NAME:TOKEN per line. Changes to it apply without a restart.
    #[arg(long, value_name = "FILE", conflicts_with = "user_header", help_heading = HEADING)]
    read_token_file: Option<PathBuf>,
    /// Like --read-token-file, for tokens that may also make changes.
    #[arg(long, value_name = "FILE", conflicts_with = "user_header", help_heading = HEADING)]
    write_token_file: Option<PathBuf>,
    /// Instead of tokens, trust the user name that a proxy sends in this header, such as X-Forwarded-User.
    #[arg(long, value_name = "NAME", requires_all = ["proxy_secret_file", "public_url"], help_heading = HEADING)]
    user_header: Option<HeaderName>,
    /// File with the secret that this proxy must send in the header X-Console-Proxy-Secret.
    #[arg(long, value_name = "FILE", requires = "user_header", help_heading = HEADING)]
    #[arg(conflicts_with_all = ["write", "read_token_file", "write_token_file"])]
    proxy_secret_file: Option<PathBuf>,
    /// A user of the proxy who may make changes, or `*` for all. Repeat it for several.
    #[arg(long, value_name = "USER", value_parser = parse_writer, requires = "user_header", help_heading = HEADING)]
    #[arg(conflicts_with_all = ["write", "read_token_file", "write_token_file"])]
    writer: Vec<String>,
}

/// Rejects a name that no request can have.
fn parse_writer(name: &str) -> Result<String, String> {
    if name.is_empty() || name != name.trim_ascii() || !is_one_name(name) {
        return Err(format!(
            "expected one name of 1 to {MAX_USER_BYTES} bytes, without a comma or surrounding spaces; repeat \
             --writer for each user"
        ));
    }
    Ok(name.into())
}

/// A proxy that appends to the client's header, instead of replacing it, joins the values with a comma.
fn is_one_name(name: &str) -> bool {
    !name.contains(',') && name.len() <= MAX_USER_BYTES
}

pub enum Access {
    /// One token that lasts as long as the process.
    Random {
        token: String,
        write: bool,
    },
    Tokens {
        read: Option<TokenFile>,
        write: Option<TokenFile>,
        /// The tokens that have been logged as being in both files.
        in_both: RefCell<HashSet<String>>,
    },
    Proxy {
        header: HeaderName,
        secrets: TokenFile,
        writers: Vec<String>,
    },
}

/// An authenticated user.
#[derive(Clone)]
pub struct User {
    pub name: String,
    pub may_write: bool,
}

/// Why a request is not served.
pub struct Refusal {
    pub status: StatusCode,
    pub message: String,
}

impl Refusal {
    pub fn forbidden(message: impl Into<String>) -> Self {
        Refusal { status: StatusCode::FORBIDDEN, message: message.into() }
    }

    /// The page responds to this status by asking for a token.
    fn unauthorized(message: &str) -> Self {
        Refusal { status: StatusCode::UNAUTHORIZED, message: message.into() }
    }
}

impl Access {
    pub fn new(args: AccessArgs) -> Result<Self> {
        if let (Some(header), Some(path)) = (args.user_header, &args.proxy_secret_file) {
            if [TOKEN_HEADER, PROXY_SECRET_HEADER, "authorization", "cookie"].contains(&header.as_str()) {
                let message = format!("--user-header: {header} carries a secret, and user names are logged");
                return Err(Error::new(Exit::Usage, message));
            }
            return Ok(Access::Proxy {
                header,
                secrets: TokenFile::open(path, Format::Unnamed)?,
                writers: args.writer,
            });
        }
        let open = |path: Option<PathBuf>| path.map(|path| TokenFile::open(&path, Format::Named)).transpose();
        match (open(args.read_token_file)?, open(args.write_token_file)?) {
            (None, None) => Ok(Access::Random { token: random_secret()?, write: args.write }),
            (Some(read), Some(write)) if read.overlaps(&write) => {
                Err("--read-token-file and --write-token-file have a token in common".into())
            }
            (read, write) => Ok(Access::Tokens { read, write, in_both: RefCell::default() }),
        }
    }

    /// Whether any user may make changes.
    pub fn has_writers(&self) -> bool {
        match self {
            Access::Random { write, .. } => *write,
            Access::Tokens { write, .. } => write.is_some(),
            Access::Proxy { writers, .. } => !writers.is_empty(),
        }
    }

    /// Whether a request comes from a user who has yet to enter a token.
    pub(super) fn is_signed_out(&self, headers: &HeaderMap) -> bool {
        !matches!(self, Access::Proxy { .. }) && matches!(presented_token(headers), Ok("" | "none"))
    }

    pub fn identify(&self, headers: &HeaderMap) -> Result<User, Refusal> {
        match self {
            Access::Random { token, write } if is_same(token, presented_token(headers)?) => {
                Ok(User { name: "printed token".into(), may_write: *write })
            }
            Access::Random { .. } => Err(Refusal::unauthorized(
                "The access token is missing or outdated. Open the address that `zk ui` printed.",
            )),
            Access::Tokens { read, write, in_both } => {
                let token = presented_token(headers)?;
                let find = |file: &Option<TokenFile>, may_write| {
                    Some(User { name: file.as_ref()?.name_of(token)?, may_write })
                };
                let (reader, writer) = (find(read, false), find(write, true));
                match (&reader, &writer) {
                    (Some(User { name, .. }), Some(_)) => {
                        if in_both.borrow_mut().insert(token.into()) {
                            note(&format!(
                                "zk: the token of {name:?} is in both token files, and stays read-only until it is \
                                 removed from --read-token-file"
                            ));
                        }
                    }
                    _ => _ = in_both.borrow_mut().remove(token),
                }
                reader.or(writer).ok_or_else(|| match token {
                    "" | "none" => Refusal::unauthorized("Sign in with your access token."),
                    _ => Refusal::unauthorized(
                        "The access token is wrong, or has been replaced. The console's log may say more.",
                    ),
                })
            }
            Access::Proxy { header, secrets, writers } => {
                let name = proxy_user(headers, header, secrets)?;
                let may_write = writers.iter().any(|writer| writer == "*" || writer == name);
                Ok(User { name: name.into(), may_write })
            }
        }
    }

    /// Checks that an authenticated request may make a change.
    pub fn check_write(&self, user: &User, headers: &HeaderMap) -> Result<(), Refusal> {
        Err(Refusal::forbidden(match self {
            // The browser adds the proxy's login to any request, but other sites cannot make it add a header.
            Access::Proxy { .. } if user.may_write && !headers.contains_key(TOKEN_HEADER) => {
                "a change needs the header X-Console-Token, with any value, as a guard against request forgery"
            }
            _ if user.may_write => return Ok(()),
            Access::Random { .. } => "the console is read-only; restart it with --write",
            Access::Tokens { .. } => "this token is read-only; changes need one from --write-token-file",
            Access::Proxy { .. } => "this user is read-only; changes need a user that --writer names",
        }))
    }
}

fn presented_token(headers: &HeaderMap) -> Result<&str, Refusal> {
    Ok(match only_value(headers, TOKEN_HEADER)? {
        Some(token) => token,
        None => only_value(headers, "authorization")?.and_then(|it| it.strip_prefix("Bearer ")).unwrap_or(""),
    })
}

fn proxy_user<'a>(
    headers: &'a HeaderMap,
    header: &HeaderName,
    secrets: &TokenFile,
) -> Result<&'a str, Refusal> {
    if only_value(headers, PROXY_SECRET_HEADER)?.and_then(|secret| secrets.name_of(secret)).is_none() {
        return Err(Refusal::forbidden(
            "The header X-Console-Proxy-Secret is missing or wrong. The proxy must send the secret of \
             --proxy-secret-file in it. The console's log may say more.",
        ));
    }
    match only_value(headers, header.as_str())?.unwrap_or_default() {
        "" => Err(Refusal::forbidden(format!("The proxy sent no user name in the header {header}."))),
        name if !is_one_name(name) => Err(Refusal::forbidden(format!(
            "The header {header} must be one name, without a comma and of at most {MAX_USER_BYTES} bytes."
        ))),
        name => Ok(name),
    }
}

/// A header that must not be repeated: the client could have supplied either copy.
fn only_value<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Refusal> {
    let mut values = headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes()));
    match (values.next().transpose(), values.next()) {
        (Ok(value), None) => Ok(value),
        (Err(_), _) => Err(Refusal::forbidden(format!("The header {name} is not UTF-8."))),
        _ => Err(Refusal::forbidden(format!("The header {name} is repeated. A proxy must replace it."))),
    }
}
