//! `history --from`: the changes come from a backup, and no cluster is needed.

use std::path::PathBuf;

use bytes::Bytes;
use kvorum_backup::Archive;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::scratch::Scratch;
use kvorum_cli::{escape, progress};
use kvorum_client::TlsOptions;
use kvorum_client::proto::mvcc::event::EventType;
use kvorum_client::proto::mvcc::{Event, KeyValue};
use kvorum_client::proto::v1::Version;
use kvorum_lifecycle::restore::{Backup, ChangeLog, ChangeQuery};
use kvorum_options::backup::BackupMoment;

use super::lines::{Columns, Lines};
use super::{HistoryArgs, print_undo, undo_command};
use crate::commands::backup::{self, failure};
use crate::inspect::changes::PrefixPrinter;
use crate::inspect::command_line::CommandLine;
use crate::local::LocalMember;
use crate::{ClientArgs, Output, bytes, key};

pub(super) async fn print(args: &HistoryArgs, location: &str) -> Result<(), Failure> {
    let argument = args.syntax.read(args.key.clone())?;
    let key = if args.prefix {
        bytes(argument)
    } else {
        key(argument)?
    };
    let archive = args.backup_key.open(location)?;
    let scratch = Scratch::within(&std::env::temp_dir())?;
    let newest = match args.prefix {
        true => print_prefix(args, &archive, &scratch, &key)?,
        false => Some(print_key(args, &archive, &scratch, &key)?),
    };
    if let Some(newest) = newest
        && !args.client.json()
        && Backup::within(&archive, BackupMoment::Revision(newest - 1)).is_ok()
    {
        offer_undo(undo_command(args, &key, newest), &args.client).await;
    }
    Ok(())
}

/// This command has needed no cluster, but `undo` does. On a member's machine, it gets that member's address and certificates.
async fn offer_undo(undo: CommandLine, client: &ClientArgs) {
    let given = TlsOptions::from(&client.tls);
    let (endpoint, offered) = match LocalMember::meant_by(&given).await {
        Ok(None) => return print_undo(undo, client),
        Ok(Some(member)) => (member.endpoint(), member.identity().tls),
        Err(_) => ("MEMBER".to_owned(), TlsOptions::default()),
    };
    let lacks_ca = given.ca_file.is_none() && !given.insecure_skip_verify;
    let lacks_certificate = given.cert_file.is_none();
    let path = |path: &Option<PathBuf>, is_needed: bool| {
        path.as_ref()
            .filter(|_| is_needed)
            .map(|path| path.display().to_string())
    };
    let undo = undo
        .option("--cacert", path(&offered.ca_file, lacks_ca))
        .option("--cert", path(&offered.cert_file, lacks_certificate))
        .option("--key", path(&offered.key_file, lacks_certificate))
        .flag(
            "--insecure-skip-tls-verify",
            offered.insecure_skip_verify && lacks_ca,
        );
    let mut client = client.clone();
    client.endpoints = vec![endpoint];
    print_undo(undo, &client);
    if lacks_certificate && client.user.is_none() {
        eprintln!("note: if authentication is enabled, add --user root");
    }
}

/// Returns the revision of the newest change.
fn print_prefix(
    args: &HistoryArgs,
    archive: &Archive,
    scratch: &Scratch,
    prefix: &Bytes,
) -> Result<Option<i64>, Failure> {
    let mut printer = PrefixPrinter::start(args.all, args.client.json());
    let query = ChangeQuery {
        key: prefix.clone(),
        is_prefix: true,
        value_bytes_max: usize::MAX,
    };
    let mut log = open(args, archive, scratch, query)?;
    while let Some(page) = next_page(&mut log)? {
        printer.print(&page)?;
    }
    let newest = printer.end(prefix)?;
    print_coverage(&log);
    Ok(newest)
}

/// Returns the revision of the newest change.
fn print_key(args: &HistoryArgs, archive: &Archive, scratch: &Scratch, key: &Bytes) -> Result<i64, Failure> {
    let query = ChangeQuery {
        key: key.clone(),
        is_prefix: false,
        value_bytes_max: usize::MAX,
    };
    let mut log = open(args, archive, scratch, query)?;

    let mut out = Output::start();
    let columns = Columns {
        is_json: args.client.json(),
        has_time: args.times,
        has_author: args.authors || out.is_terminal(),
    };
    let mut lines = Lines::new(columns);
    let mut newest = None;
    while let Some(page) = next_page(&mut log)? {
        for version in &page {
            newest = Some(version.revision);
            lines.print(&mut out, &event_of(version), Some(version))?;
        }
        out.flush()?;
    }
    out.end()?;
    print_coverage(&log);

    newest.ok_or_else(|| {
        let missing = format!(
            "key `{}` has no changes in that part of the backup",
            escape::key(key)
        );
        Failure::new(Code::NotFound, missing).advise("check the key, or add --prefix for a folder")
    })
}

fn open(
    args: &HistoryArgs,
    archive: &Archive,
    scratch: &Scratch,
    query: ChangeQuery,
) -> Result<ChangeLog, Failure> {
    // This comes first, so that an unreadable backup gets no advice about --since.
    let until = backup::find(archive, args.until)?;
    let since = args
        .since
        .map(|since| backup::find_within(until.archive(), since))
        .transpose();
    let since = since.map_err(|failure| {
        failure
            .context("--since")
            .advise("leave out --since to read as far back as the backup reaches")
    })?;

    progress::shown(|progress| ChangeLog::open(query, since.as_ref(), &until, scratch.path(), progress))
        .map_err(failure)
}

fn next_page(log: &mut ChangeLog) -> Result<Option<Vec<Version>>, Failure> {
    progress::shown(|progress| log.next_page(progress)).map_err(failure)
}

/// A backup may begin later and end earlier than the user expects.
fn print_coverage(log: &ChangeLog) {
    backup::print_warnings(&log.warnings);
    match log.first <= log.last() {
        true => eprintln!("read revisions {} to {} from the backup", log.first, log.last()),
        false => eprintln!("the backup has no revision after --since and up to --until"),
    }
}

fn event_of(version: &Version) -> Event {
    let kind = if version.deleted {
        EventType::Delete
    } else {
        EventType::Put
    };
    Event {
        r#type: kind.into(),
        kv: Some(KeyValue {
            key: version.key.clone(),
            create_revision: version.create_revision,
            mod_revision: version.revision,
            version: version.version,
            value: version.value.clone(),
            lease: version.lease,
        }),
        prev_kv: None,
    }
}
