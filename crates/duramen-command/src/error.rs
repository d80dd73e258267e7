//! Errors of commands, with hints and exit codes.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use duramen_client::{ClientError, ErrorCode};
use duramen_report::shell::duramen;

use crate::{advice, output};

/// The exit code of a failed command.
pub(crate) const FAILED: u8 = 1;

/// The exit code of a command with invalid arguments.
const USAGE: u8 = 2;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The arguments are invalid. The text explains the correct usage.
    #[error("{0}")]
    Usage(String),
    /// The cluster rejected a request or is unreachable.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A call failed while too few nodes were up. The text says how many.
    #[error("{0}")]
    NoMajority(String),
    /// A permission is missing.
    #[error("{message}")]
    Denied {
        /// The refusal with its causes.
        message: String,
        /// How to grant all permissions that the command needs.
        hint: String,
    },
    /// A failure for which the command has its own hint.
    #[error("{message}")]
    Hinted {
        /// The failure with its causes.
        message: String,
        /// What to try.
        hint: String,
    },
    /// A file could not be used.
    #[error("could not {action} {}", path.display())]
    File {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A system call failed.
    #[error("could not {action}")]
    System {
        /// The operation.
        action: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The reader of stdout has exited, which is not an error.
    #[error("the reader of stdout has exited")]
    OutputClosed,
    /// A signal interrupted the command.
    #[error("interrupted")]
    Interrupted,
    /// Any other failure, described by the text.
    #[error("{0}")]
    Failed(String),
    /// The command failed and has already reported this on stdout.
    #[error("failed")]
    Reported,
}

impl CliError {
    /// Creates an error for a file, for use with `map_err`.
    pub fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { action, path, source }
    }

    /// Creates an error from one of another library, with its causes.
    pub fn failed(error: impl Error) -> Self {
        Self::Failed(full_text(&error))
    }

    /// Makes the hint of a denial list all of these permissions. A node names only the first one
    /// that is missing.
    pub fn needing(self, needed: &[advice::Permission]) -> Self {
        let Self::Client(error) = &self else { return self };
        let Some(hint) = advice::grant_all(error, needed) else { return self };
        Self::Denied { message: self.full_text(), hint }
    }

    /// The process's exit code.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::OutputClosed => ExitCode::SUCCESS,
            Self::Usage(_) => ExitCode::from(USAGE),
            _ => ExitCode::from(FAILED),
        }
    }

    /// Prints the error and a hint on stderr.
    pub fn report(&self) {
        if matches!(self, Self::OutputClosed | Self::Reported) {
            return;
        }
        output::multiline_note(&format!("error: {}", self.full_text()));
        if let Some(hint) = self.hint() {
            output::note(&format!("  try: {hint}"));
        }
    }

    /// Returns the message with its causes.
    pub fn full_text(&self) -> String {
        full_text(self)
    }

    /// Returns a hint for solving the problem, if any.
    fn hint(&self) -> Option<String> {
        let error = match self {
            Self::Client(error) => error,
            Self::Denied { hint, .. } | Self::Hinted { hint, .. } => return Some(hint.clone()),
            Self::NoMajority(_) => {
                return Some(
                    "start or reconnect the other nodes; `duramen doctor` names them".into(),
                );
            }
            _ => return None,
        };
        if let ClientError::Timeout { last: Some(last), .. } = error
            && let Some(hint) = last.code().and_then(code_hint)
        {
            return Some(hint.to_owned());
        }
        if let Some(hint) = advice::security_hint(error) {
            return Some(hint);
        }
        let hint = match error {
            ClientError::UnknownTopic { topic } => {
                let create = duramen("topic create").operand(topic).flags("--partitions 6");
                format!("{create}, or see: duramen topic list")
            }
            ClientError::UnknownPartition { topic, .. } => {
                duramen("topic describe").operand(topic).to_string()
            }
            ClientError::OffsetOutOfRange {
                log_start_offset: Some(first),
                high_watermark: Some(end),
                ..
            } => format!("the partition has offsets from {first} to before {end}"),
            ClientError::OffsetOutOfRange { .. } => "--offset first".into(),
            ClientError::Timeout { last: Some(last), .. } if last.code().is_some() => {
                "`duramen doctor` checks the nodes, their partitions and the tier".into()
            }
            ClientError::Timeout { .. } | ClientError::Connection { .. } => {
                "check that a node is running there; use `duramen dev` to start a local cluster, \
                 or --servers or DURAMEN_SERVERS for another one; `duramen doctor` checks a running one"
                    .into()
            }
            ClientError::GroupChanged { group } => {
                format!(
                    "the group is changing: retry or use --force; {}",
                    duramen("group members").operand(group)
                )
            }
            _ => return code_hint(error.code()?).map(str::to_owned),
        };
        Some(hint)
    }
}

/// Returns an error's message with its causes, without repetitions.
pub fn full_text(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.contains(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}

fn code_hint(code: ErrorCode) -> Option<&'static str> {
    match code {
        ErrorCode::NotEnoughNodes => Some("use fewer --replicas, or start more nodes"),
        ErrorCode::TopicExists => Some("use another name, or add --if-not-exists"),
        ErrorCode::RecordTooLarge => {
            Some("duramen topic alter TOPIC --config max.message.bytes=SIZE (at most 64MiB)")
        }
        ErrorCode::UnknownGroup => {
            Some("duramen group list; a group is created by its first member or offset")
        }
        ErrorCode::GroupInUse => {
            Some("stop its members, or remove each: duramen group remove GROUP MEMBER")
        }
        ErrorCode::UnknownQueue => Some("duramen queue create NAME, or see: duramen queue list"),
        ErrorCode::QueueExists => Some("use another name, or change it with duramen queue alter"),
        ErrorCode::UnknownUser => Some("duramen user list"),
        ErrorCode::UserExists => Some("use another name, or see: duramen user rotate --help"),
        ErrorCode::SecurityDisabled => Some("duramen dev --secure starts a secured local cluster"),
        ErrorCode::Overloaded => Some("send less, or ask an administrator for: duramen quota list"),
        ErrorCode::JobRunning => Some("duramen dlq status NAME"),
        ErrorCode::DiskFull => Some("free disk space on the nodes, or lower retention.ms"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_contains_each_cause_once() {
        let source = io::Error::other("no such disk");
        let error = CliError::file("open", "data")(source);
        assert_eq!(error.full_text(), "could not open data: no such disk");
    }

    #[test]
    fn missing_topic_has_a_hint_for_creating_it() {
        let error = CliError::from(ClientError::UnknownTopic { topic: "quakes".into() });
        assert!(error.hint().unwrap().starts_with("duramen topic create quakes"));
    }

    #[test]
    fn timeout_has_the_hint_of_its_last_refusal() {
        let last = ClientError::Refused { code: ErrorCode::Overloaded, message: "".into() };
        let (after, last) = (std::time::Duration::ZERO, Some(last.into()));
        let error = ClientError::Timeout { what: "deliver", after, maybe_done: false, last };
        assert!(CliError::from(error).hint().unwrap().ends_with("duramen quota list"));
    }

    #[test]
    fn denial_lists_all_permissions_of_the_command() {
        let message = r#"user "ada" has no permission for describe on topic "a""#.into();
        let needed = [("read", "topic", "a".to_owned()), ("read", "group", "b c".to_owned())];
        let hint = CliError::from(ClientError::Denied { message }).needing(&needed).hint().unwrap();
        assert!(hint.contains("duramen acl add --for ada --allow read --topic a && "), "{hint}");
        assert!(hint.ends_with("duramen acl add --for ada --allow read --group 'b c'"), "{hint}");
    }

    #[test]
    fn timeout_points_to_doctor() {
        let after = std::time::Duration::ZERO;
        let error = ClientError::Timeout { what: "deliver", after, maybe_done: false, last: None };
        assert!(CliError::from(error).hint().unwrap().contains("duramen doctor"));
    }
}
