//! etcd's `etcdutl`, which works on files. Run it with `kvorum etcdutl`, or by starting the program under the name `etcdutl`.

use std::ffi::OsString;

use kvorum_cli::failure::Failure;

use crate::etcdctl::line::{Line, text_of};
use crate::etcdctl::print::{Format, Printer};
use crate::etcdctl::{Failed, command, refused, report, snapshot, version};

/// The program name under which kvorum acts as `etcdutl`.
pub const NAME: &str = "etcdutl";

/// Runs a command.
///
/// # Errors
/// The command failed. Its message is already printed, so the error has only the exit code.
pub fn run(arguments: Vec<OsString>) -> Result<(), Failure> {
    match Line::parse_as(command::etcdutl(), arguments) {
        Ok(line) => carry_out(&line).map_err(report),
        Err(error) => refused(NAME, &error),
    }
}

fn carry_out(line: &Line) -> Result<(), Failed> {
    let (what, matches) = (line.subcommand.as_str(), &line.matches);
    if line.command == "version" {
        return version(NAME);
    }
    let path = snapshot::file(what, matches)?;
    if what == "restore" {
        return snapshot::restore(path, matches);
    }
    let format = Format::of(text_of(matches, "write-out"));
    let format = format.ok_or_else(|| Failed::feature("unsupported output format"))?;
    snapshot::status(path, Printer::new(format, false), true)
}
