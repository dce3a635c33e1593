//! Errors of commands: one line with the cause and the remedy, and an exit code for scripts.

use std::fmt;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use kvorum_client::Error;
use kvorum_client::proto::{EtcdError, Reason};
use kvorum_client::words::{CERTIFICATE_REQUIRED, SPEAKS_TLS, UNKNOWN_AUTHORITY};

/// The exit code of a failed command. Code 6 has no variant: `lock` and `elect` use it if another client holds the lock
/// or election until `--timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The request was refused or failed. If the command changed anything before the error, its output says so.
    Error = 1,
    /// Arguments, configuration or input are malformed.
    Usage = 2,
    /// The key does not exist.
    NotFound = 3,
    /// A write may or may not have been applied.
    Unknown = 4,
    /// No member responded in time; nothing changed.
    Unavailable = 5,
}

/// Text at the end of `kvorum --help`.
pub const HELP: &str = "\
Exit codes:
  0  success
  1  error
  2  invalid arguments, configuration or input
  3  key not found
  4  outcome of a write unknown
  5  no answer in time, nothing changed
  6  lock or election held by others until --timeout
";

/// The error of a command. If the message is empty, nothing is printed.
#[derive(Clone, Debug)]
pub struct Failure {
    code: Code,
    message: String,
    /// The remedy, printed after the message.
    advice: Option<String>,
    /// If set, the process exits with this code instead of `code`. Example: the exit code of a child process.
    of_command: Option<u8>,
}

impl Failure {
    /// An error that prints nothing and exits with `code`. Used, for example, to pass on a child process's exit code.
    pub fn of_command(code: u8) -> Self {
        Failure {
            of_command: Some(code),
            ..Failure::error("")
        }
    }

    /// An error with exit code 1.
    pub fn error(message: impl Into<String>) -> Self {
        Failure {
            code: Code::Error,
            message: message.into(),
            advice: None,
            of_command: None,
        }
    }

    /// An error with exit code 2: malformed arguments, configuration or input.
    pub fn usage(message: impl Into<String>) -> Self {
        Failure {
            code: Code::Usage,
            message: message.into(),
            advice: None,
            of_command: None,
        }
    }

    /// An error with the given exit code.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Failure {
            code,
            message: message.into(),
            advice: None,
            of_command: None,
        }
    }

    /// Prefixes the message with `words` and a colon.
    pub fn context(mut self, words: &str) -> Self {
        self.message = format!("{words}: {}", self.message);
        self
    }

    /// Replaces the exit code.
    pub fn with_code(self, code: Code) -> Self {
        Failure { code, ..self }
    }

    /// Sets or replaces the remedy.
    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into());
        self
    }

    /// True if no member responded in time.
    pub fn is_timeout(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::Unknown) && !self.message.is_empty()
    }

    /// True if the cluster refused a write because of its quota or a full disk.
    pub fn is_out_of_space(&self) -> bool {
        EtcdError::NoSpace.is_in(&self.message)
    }

    /// True if a write may have been applied.
    pub fn is_unknown(&self) -> bool {
        self.code == Code::Unknown
    }

    /// Prints the error and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if !self.message.is_empty() {
            let remark = crate::context::remark() + &crate::member_settings::remark(&self.message);
            print_error(&(crate::advice::text(&self.to_string()) + &remark));
        }
        ExitCode::from(self.of_command.unwrap_or(self.code as u8))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match &self.advice {
            Some(advice) => write!(f, "; {advice}"),
            None => Ok(()),
        }
    }
}

/// Prints the line of an error. The message may name keys, so a terminal gets it escaped.
pub fn print_error(message: &str) {
    match io::stderr().is_terminal() {
        true => eprintln!("error: {}", crate::escape::value(message.as_bytes())),
        false => eprintln!("error: {message}"),
    }
}

/// The text of an I/O error, in lower case and without the error number.
pub fn os(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

/// The remedy after a write whose outcome is unknown.
pub const READ_BACK: &str = "check whether the write was applied before you repeat it";

/// Looks up advice for a server's error message. Servers use etcd's messages, which do not suggest a fix.
fn advice_on(words: &str) -> Option<&'static str> {
    const OF_HANDSHAKES: [(&str, &str); 3] = [
        (SPEAKS_TLS, "give the CA certificate of the server with --cacert"),
        (UNKNOWN_AUTHORITY, "give the certificate of that CA with --cacert"),
        (CERTIFICATE_REQUIRED, "give one with --cert and --key"),
    ];
    const OF_ETCD: [(EtcdError, &str); 12] = [
        (
            EtcdError::RequestTooLarge,
            "the limit is the members' --request-bytes-max, 1.5MiB by default (with etcd's flags: --max-request-bytes)",
        ),
        (
            EtcdError::MessageTooLarge,
            "the limit is the members' --request-bytes-max (1.5MiB by default) plus 512KiB (with etcd's flags: --max-request-bytes)",
        ),
        (
            EtcdError::TooManyOperations,
            "the compare, success and failure lists are each limited by the members' --max-txn-ops, 128 by default",
        ),
        (
            EtcdError::NoSpace,
            "if `kvorum status` reports a full disk, free space on it; otherwise the store has reached its quota: \
             compact and defragment it",
        ),
        (
            EtcdError::LeaseNotFound,
            "it has ended or never existed: `kvorum lease list` lists the active leases",
        ),
        (EtcdError::NoUser, "authentication is enabled: use --user NAME"),
        (
            EtcdError::InvalidToken,
            "the token has expired, was revoked, or belongs to another cluster",
        ),
        (EtcdError::AuthenticationFailed, "check the name and the password"),
        (
            EtcdError::PermissionDenied,
            "`kvorum user get NAME` and `kvorum role get ROLE` show a user's permissions; the role root has all permissions",
        ),
        (
            EtcdError::InvalidAuthManagement,
            "a permission needs a non-empty key range; the user root and its role root cannot be removed while \
             authentication is enabled",
        ),
        (EtcdError::NoRootUser, "create it: `kvorum user add root`"),
        (
            EtcdError::NoRootRole,
            "grant it: `kvorum user grant-role root root`",
        ),
    ];

    // Such an error is about a call between sites, which no option of this command changes.
    if words.contains("--standby-") {
        return None;
    }
    let of_handshake = OF_HANDSHAKES
        .iter()
        .find_map(|(text, advice)| words.contains(text).then_some(*advice));
    of_handshake.or_else(|| {
        OF_ETCD
            .iter()
            .find_map(|(error, advice)| error.is_in(words).then_some(*advice))
    })
}

/// Adapts a server's error message to the command line. Strips the prefixes `rpc error: …` and `kvorum:`. Replaces a
/// message about a missing auth token with the advice to use `--user`.
pub fn user_message(message: &str) -> &str {
    if Reason::TokenNeeded.is_in(message) {
        return "authentication is enabled: use --user NAME";
    }
    // The error of a refused watch has the form `rpc error: code = … desc = TEXT`. Keep only TEXT.
    let message = match message.split_once(" desc = ") {
        Some((code, words)) if code.starts_with("rpc error: ") => words,
        _ => message,
    };
    // Strip `kvorum:` but not `etcdserver:`, which etcd users expect to see.
    message.strip_prefix("kvorum: ").unwrap_or(message)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Unknown { .. } => Failure::new(Code::Unknown, message).advise(READ_BACK),
            Error::Unavailable { .. } if Reason::OnlyLocalReads.is_in(&message) => {
                Failure::new(Code::Unavailable, message)
            }
            Error::Unavailable { .. } if message.contains(kvorum_client::words::STILL_TRANSFERRING) => {
                Failure::new(Code::Unavailable, message).advise("give a longer --timeout")
            }
            Error::Unavailable { .. } => Failure::new(Code::Unavailable, message)
                .advise("check --endpoints, and make sure that a majority of the members is running"),
            Error::Config(_) => Failure::usage(message),
            Error::Rejected {
                code: kvorum_client::Code::Unimplemented,
                ..
            } => match message
                .split_once(": ")
                .filter(|_| Reason::PeerPort.is_in(&message))
            {
                Some((_, purpose)) => Failure::error(format!("check --endpoints: {purpose}")),
                None => Failure::error(format!("the server does not support this command: {message}")),
            },
            Error::Rejected { .. } => {
                let message = user_message(&message);
                let advice = advice_on(message);
                match advice {
                    Some(advice) => Failure::error(message).advise(advice),
                    None => Failure::error(message),
                }
            }
            Error::Compacted { .. }
            | Error::LeaseLost
            | Error::LockLost { .. }
            | Error::Output(_)
            | Error::Protocol(_) => Failure::error(message),
        }
    }
}

/// Converts a failed write to standard output. A closed pipe (as with `| head`) produces no message.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::error(""),
            _ => Failure::error(format!("cannot write the output: {}", os(&error))),
        }
    }
}

/// Fails if the help or version text could not be printed. A closed pipe (as with `| head`) counts as success.
pub fn printed(outcome: io::Result<()>) -> Result<(), Failure> {
    match outcome {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Converts the error of a read or compaction at `revision`. If the revision is out of range, the message gives the
/// valid range.
pub async fn revision_failure(
    client: &kvorum_client::Client,
    revision: i64,
    error: kvorum_client::Error,
) -> Failure {
    let out_of_range = matches!(
        &error,
        kvorum_client::Error::Rejected {
            code: kvorum_client::Code::OutOfRange,
            ..
        }
    );
    if !out_of_range || revision <= 0 {
        return error.into();
    }
    match client.status().await {
        Ok(status) if revision > status.revision => Failure::error(format!(
            "revision {revision} is in the future: the newest is {}",
            status.revision
        )),
        Ok(status) if revision < status.compact_revision => Failure::error(format!(
            "revision {revision} is compacted: revisions {} to {} can be read",
            status.compact_revision, status.revision
        )),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(code: kvorum_client::Code, words: &str, expected: &str) {
        let message = words.to_owned();
        let failure = Failure::from(Error::Rejected { code, message });
        assert_eq!(failure.to_string(), expected);
    }

    #[test]
    fn fixed_words_are_kept_and_explained() {
        use kvorum_client::Code::{InvalidArgument, ResourceExhausted, Unimplemented};
        check(
            InvalidArgument,
            "etcdserver: request is too large",
            "etcdserver: request is too large; the limit is the members' --request-bytes-max, 1.5MiB by default (with etcd's flags: --max-request-bytes)",
        );
        check(
            ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
            "etcdserver: mvcc: database space exceeded; if `kvorum status` reports a full disk, free space on it; \
             otherwise the store has reached its quota: compact and defragment it",
        );
        check(
            InvalidArgument,
            "etcdserver: key is not provided",
            "etcdserver: key is not provided",
        );
        check(
            Unimplemented,
            "unknown service etcdserverpb.KV: this is a member's peer port; clients use another",
            "check --endpoints: this is a member's peer port; clients use another",
        );
        check(
            Unimplemented,
            "unknown service x",
            "the server does not support this command: unknown service x",
        );
    }
}
