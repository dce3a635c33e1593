//! Keeps passwords and values out of usage errors, which often end up in the logs of CI.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use kvorum_cli::args::{CONCEALED, looks_like_flag};

const NOT_SHOWN: &str = "it is not shown, because it may be a secret";
const QUOTING: &str = "quote a value that has spaces, and put -- before one that begins with a dash";
const RANGES: &str = "quote a key that has spaces, and give the end of a range with --range-end";

/// The error of the command line `args`, without the argument at fault if that may be a secret.
pub fn conceal(mut error: Error, args: &[OsString]) -> Error {
    let part = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let argument = part(ContextKind::InvalidArg);
    // In `kvorum --user NAME PASSWORD get`, the password has the place of the command.
    let may_be_password = args.iter().any(|arg| arg == "--user");
    // etcdctl takes the end of a range as a second argument.
    let may_be_range = args
        .get(1)
        .is_some_and(|command| command == "get" || command == "del");

    let (secret, advice) = match error.kind() {
        ErrorKind::UnknownArgument if !looks_like_flag(&argument) => {
            let advice = if may_be_range { RANGES } else { QUOTING };
            (ContextKind::InvalidArg, Some(advice))
        }
        ErrorKind::InvalidSubcommand if may_be_password => (ContextKind::InvalidSubcommand, None),
        ErrorKind::ValueValidation if argument.contains("PASSWORD") => (ContextKind::InvalidValue, None),
        ErrorKind::TooManyValues => (ContextKind::InvalidValue, None),
        _ => return error,
    };
    error.insert(secret, ContextValue::String(CONCEALED.to_owned()));
    // These replace clap's tips, which repeat the argument.
    let tips = [NOT_SHOWN].into_iter().chain(advice).map(Into::into).collect();
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    error
}
