//! Why a page, or a part of one, cannot be shown.

use axum::http::StatusCode;

use crate::ports::ConnectError;
use crate::text::error_code;

/// The result of a step that builds a page.
pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// A reason that the console shows in place of content.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The node replied to a command with this error.
    #[error("{0}")]
    Reply(String),
    /// One command of a transaction has failed with this error, and the others have run.
    #[error("One step has failed: {0}")]
    InTransaction(String),
    /// The node does not allow this browser to connect.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unreachable(String),
    #[error(
        "The node did not reply in time. It may be running a long command, or waiting for a \
         majority of the nodes."
    )]
    Timeout,
    #[error(
        "Searches and the sizes of indexes need every shard, and not all have replied in time. The \
         Overview page shows their health."
    )]
    ShardTimeout,
    #[error("The node does not accept this user name and password, or the user is disabled.")]
    Credentials,
    #[error(
        "This user has no password, so the console needs its token, which was missing or wrong. It is \
         in the node's log, in its file console-token, and in the link that launchpad prints."
    )]
    Token,
    #[error("The reply is too large for the console. Read it with a Redis client.")]
    TooLarge,
    /// The console has not sent a change, because of the user's input or the current data.
    #[error("{0}")]
    Rejected(&'static str),
    #[error(
        "The console is read-only, because this user needs no password. To change data, set a \
         password, or start the node with --console-writes-without-password yes."
    )]
    ReadOnly,
}

impl Failure {
    /// Returns the error code, if the node has replied with an error.
    pub(crate) fn code(&self) -> Option<&str> {
        if let Self::Reply(text) = self { Some(error_code(text)) } else { None }
    }

    /// Whether the node is not serving yet.
    pub(crate) fn is_loading(&self) -> bool {
        self.code() == Some("LOADING")
    }

    /// Whether a command is renamed or disabled.
    pub(crate) fn is_unknown_command(&self) -> bool {
        matches!(self, Self::Reply(text) if text.starts_with("ERR unknown command"))
    }

    /// Whether the user's ACL rules forbid a command.
    pub(crate) fn is_denied(&self) -> bool {
        self.code() == Some("NOPERM")
    }

    /// If another shard owns the command's key, returns the address of one of its nodes.
    pub(crate) fn moved_to(&self) -> Option<&str> {
        let Self::Reply(text) = self else { return None };
        text.split(' ').nth(2).filter(|_| error_code(text) == "MOVED")
    }

    /// Whether a command that failed in this way may still have been applied.
    pub(crate) const fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::InTransaction(_) | Self::Unreachable(_) | Self::Timeout)
    }

    pub(crate) fn title(&self) -> &'static str {
        match self {
            Self::Reply(_) if self.is_denied() => "No permission",
            Self::Reply(_) if self.moved_to().is_some() => "The key belongs to another shard",
            Self::Reply(_) if self.is_loading() => "The node is not ready",
            Self::Reply(_) if self.is_unknown_command() => "A command is renamed or disabled",
            Self::Reply(_) | Self::InTransaction(_) => "The node returned an error",
            Self::Refused(_) => "Access refused",
            Self::Unreachable(_) | Self::Timeout => "The node is unavailable",
            Self::ShardTimeout => "A shard is unavailable",
            Self::Credentials | Self::Token => "Login failed",
            Self::TooLarge => "Too large to show",
            Self::Rejected(_) => "Not possible",
            Self::ReadOnly => "Read-only",
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Refused(_) | Self::Credentials | Self::Token | Self::ReadOnly => {
                StatusCode::FORBIDDEN
            }
            Self::Rejected(_) => StatusCode::CONFLICT,
            _ if self.is_denied() => StatusCode::FORBIDDEN,
            _ if self.moved_to().is_some() => StatusCode::NOT_FOUND,
            _ if matches!(self.code(), Some("ERR" | "WRONGTYPE" | "FENCED" | "CROSSSLOT")) => {
                StatusCode::BAD_REQUEST
            }
            _ => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::NeedsToken => Self::Token,
            ConnectError::Refused(text) => Self::Refused(text),
            ConnectError::Unreachable(text) => Self::Unreachable(text),
        }
    }
}
