//! Errors and exit codes.

use std::fmt::{self, Display};
use std::process::ExitCode;

use zk_client::{Outcome, ServerCode, TlsError};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Exit codes other than 0. Keep the table in docs/reference/cli.md in step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The operation failed.
    Failure = 1,
    /// Invalid command line.
    Usage = 2,
    /// A check ran and found a problem, such as an unhealthy member or a corrupt file.
    Unhealthy = 3,
    /// No problem was found, but some checks could not be made.
    Incomplete = 4,
    /// No server is reachable, or the ensemble has no quorum.
    Unavailable = 69,
    /// `--timeout` elapsed.
    Timeout = 75,
    /// The lock or leadership was lost while the command ran.
    Lost = 76,
    /// Authentication failed, or an ACL denies the operation.
    Denied = 77,
    /// The child command could not be executed.
    CannotExecute = 126,
    /// The child command was not found.
    CommandNotFound = 127,
    /// The reader of a backup or export went away. Shells report this code for a process that SIGPIPE ended.
    BrokenPipe = 141,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// A message for the user and an exit code. Strings and all standard errors convert into it.
#[derive(Debug, Clone)]
pub struct Error {
    pub exit: Exit,
    /// The server's error code, if the server rejected a request.
    pub code: Option<ServerCode>,
    /// Whether the connection was lost while a request was in flight.
    pub is_connection_loss: bool,
    message: String,
    /// The next step.
    hint: Option<String>,
}

impl Error {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Error { exit, code: None, is_connection_loss: false, message: message.into(), hint: None }
    }

    /// The error of a request for a missing node.
    pub fn no_node(path: &str) -> Self {
        zk_client::Error::Server { op: "exists", path: path.to_owned(), code: ServerCode::NO_NODE }.into()
    }

    /// Sets or replaces the next step.
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Error { hint: Some(hint.into()), ..self }
    }

    /// Extends the message. Unlike a hint, this is never replaced.
    pub fn with_note(self, note: &str) -> Self {
        Error { message: format!("{}; {note}", self.message), ..self }
    }

    pub fn with_exit(self, exit: Exit) -> Self {
        Error { exit, ..self }
    }

    fn from_client(error: &zk_client::Error) -> Self {
        use zk_client::Error::{AuthFailed, Connect, ConnectionLoss, SessionExpired, Timeout};
        let exit = match error {
            Connect { .. } | ConnectionLoss { .. } | SessionExpired(_) | Timeout { .. } => Exit::Unavailable,
            AuthFailed(_) | zk_client::Error::Tls { .. } => Exit::Denied,
            _ => match error.code() {
                Some(ServerCode::NO_AUTH | ServerCode::SESSION_CLOSED_REQUIRE_SASL_AUTH) => Exit::Denied,
                _ => Exit::Failure,
            },
        };
        let (message, hint) = describe(error);
        Error {
            exit,
            code: error.code(),
            is_connection_loss: matches!(error, ConnectionLoss { outcome: Outcome::Unknown, .. }),
            message,
            hint: hint.map(str::to_owned),
        }
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.hint.iter().try_for_each(|hint| write!(f, "; {hint}"))
    }
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for Error {
    fn from(error: E) -> Self {
        let error: Box<dyn std::error::Error> = error.into();
        match (error.downcast_ref(), error.downcast_ref()) {
            (Some(client), _) | (_, Some(zk_recipes::RecipeError::Client(client))) => {
                Error::from_client(client)
            }
            _ => Error::new(Exit::Failure, error.to_string()),
        }
    }
}

/// Prefixes an error message with the operation or file that it concerns.
pub trait Context<T> {
    fn context(self, what: impl Display) -> Result<T>;
}

impl<T, E: Into<Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T> {
        self.map_err(Into::into)
            .map_err(|error: Error| Error { message: format!("{what}: {}", error.message), ..error })
    }
}

/// The next step for a request above the client's limit.
pub const REQUEST_SIZE_HINT: &str = "if the servers' jute.maxbuffer allows more, raise --max-request-bytes";

/// The cause of an error and, where that does not imply it, the next step.
fn describe(error: &zk_client::Error) -> (String, Option<&'static str>) {
    use zk_client::Error::{
        AuthFailed, ConnectionLoss, InvalidArgument, MultiOp, ReplyTooLarge, Server, SessionExpired, Timeout,
        Tls,
    };
    const CHECK_ENSEMBLE: &str = "check the ensemble with `zk status`";
    let unanswered = |op, path, what: &str, outcome: &Outcome| {
        let effect = match outcome {
            Outcome::NotSent => "the request was not sent",
            Outcome::Unknown => "the request may have been executed",
        };
        (format!("{op} {path}: {what}, and {effect}"), Some(CHECK_ENSEMBLE))
    };
    let hint = match error {
        Server { op, path, code } | MultiOp { op, path, code, .. } => match describe_code(op, *code) {
            Some((reason, hint)) => return (format!("{path}: {reason}"), hint),
            None => None,
        },
        ConnectionLoss { op, path, outcome } => {
            return unanswered(op, path, "the connection was lost", outcome);
        }
        Timeout { op, path, after, outcome } => {
            return unanswered(op, path, &format!("there was no reply within {after:?}"), outcome);
        }
        InvalidArgument(reason) => {
            let too_large = reason.strip_suffix(" (max_request_bytes)");
            return (too_large.unwrap_or(reason).to_owned(), too_large.map(|_| REQUEST_SIZE_HINT));
        }
        ReplyTooLarge { .. } => Some("raising --max-request-bytes raises this limit too"),
        SessionExpired(_) => Some(CHECK_ENSEMBLE),
        AuthFailed(_) => Some(
            "check the credentials: digest:USER:PASSWORD, or sasl:USER:PASSWORD for a user in the server's JAAS file",
        ),
        Tls { cause, .. } => match cause {
            TlsError::Required => Some("pass --tls-ca, or connect to the plaintext client port"),
            TlsError::NotTls(_) => Some("connect to the secureClientPort, or omit --tls-ca"),
            TlsError::Certificate(_) => Some("check --tls-ca and the server's certificate"),
            TlsError::HostName(_) => Some("connect by a name that the certificate lists"),
            TlsError::ClientCertificate(_) => Some("pass a --tls-cert that the server trusts"),
            _ => None,
        },
        _ => None,
    };
    (error.to_string(), hint)
}

fn describe_code(op: &str, code: ServerCode) -> Option<(&'static str, Option<&'static str>)> {
    let is_create = op.starts_with("create");
    Some(match code {
        ServerCode::NO_NODE if is_create => {
            ("parent node does not exist", Some("create it first, or use `zk create --parents`"))
        }
        ServerCode::NO_NODE => ("node does not exist", None),
        ServerCode::NODE_EXISTS => ("node already exists", None),
        ServerCode::NOT_EMPTY => ("node has children", Some("delete them first, or delete recursively")),
        ServerCode::INVALID_ACL => {
            ("invalid ACL: unknown scheme, malformed ID, or `auth` without credentials", None)
        }
        ServerCode::BAD_VERSION => ("version mismatch", Some("`zk stat` shows the current version")),
        ServerCode::NO_AUTH if is_create || op == "delete" => {
            ("permission denied by the ACL of the parent", Some("check the credentials"))
        }
        ServerCode::NO_AUTH => ("permission denied by the ACL", Some("check the credentials")),
        ServerCode::NO_CHILDREN_FOR_EPHEMERALS => ("ephemeral nodes cannot have children", None),
        ServerCode::UNIMPLEMENTED if is_create => {
            ("TTL nodes are disabled", Some("set extendedTypesEnabled=true on every server"))
        }
        ServerCode::UNIMPLEMENTED => {
            ("the server does not support this operation", Some("`zk status` shows its version"))
        }
        ServerCode::BAD_ARGUMENTS if op == "delete" => {
            ("the root and the server's own nodes cannot be deleted", None)
        }
        ServerCode::QUOTA_EXCEEDED => (
            "a hard quota or a server's limit on memory, watches or disk space would be exceeded (QUOTA_EXCEEDED)",
            Some("see `zk doctor`, the server's log, and `listquota` in `zk shell`"),
        ),
        ServerCode::NOT_READ_ONLY => {
            ("the server is read-only because it has no quorum", Some("check the ensemble with `zk status`"))
        }
        ServerCode::THROTTLED_OP => ("the server is overloaded and skipped the request", Some("try again")),
        ServerCode::SESSION_CLOSED_REQUIRE_SASL_AUTH => (
            "the server requires authentication",
            Some("pass credentials with --auth, --auth-file or ZK_AUTH"),
        ),
        _ => return None,
    })
}

/// The error for files that are damaged or incomplete.
pub fn corrupt(error: impl ToString) -> Error {
    Error::new(Exit::Unhealthy, error.to_string())
}
