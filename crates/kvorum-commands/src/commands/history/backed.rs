//! `history --from`: the changes come from a backup, and no cluster is needed.

use bytes::Bytes;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::{escape, progress};
use kvorum_client::proto::current::Version;
use kvorum_client::proto::mvcc::event::EventType;
use kvorum_client::proto::mvcc::{Event, KeyValue};
use kvorum_runtime::restore::{ChangeLog, ChangeQuery};

use super::HistoryArgs;
use super::lines::Columns;
use crate::commands::backup::{self, failure};
use crate::inspect::changes::PrefixPrinter;
use crate::{Output, bytes, key};

pub(super) fn print(args: &HistoryArgs, location: &str) -> Result<(), Failure> {
    let argument = args.syntax.read(args.key.clone())?;
    match args.prefix {
        true => print_prefix(args, location, bytes(argument)),
        false => print_key(args, location, key(argument)?),
    }
}

fn print_prefix(args: &HistoryArgs, location: &str, prefix: Bytes) -> Result<(), Failure> {
    let mut printer = PrefixPrinter::start(args.all, args.client.json());
    let query = ChangeQuery {
        key: prefix.clone(),
        is_prefix: true,
        value_bytes_max: printer.value_bytes_max() as usize,
    };
    let mut log = open(args, location, query)?;
    while let Some(page) = next_page(&mut log)? {
        printer.print(&page)?;
    }
    printer.end(&prefix)?;
    print_coverage(&log);
    Ok(())
}

fn print_key(args: &HistoryArgs, location: &str, key: Bytes) -> Result<(), Failure> {
    let query = ChangeQuery {
        key: key.clone(),
        is_prefix: false,
        value_bytes_max: usize::MAX,
    };
    let mut log = open(args, location, query)?;

    let mut out = Output::start();
    let columns = Columns {
        is_json: args.client.json(),
        has_time: args.times,
        has_author: args.authors || out.is_terminal(),
    };
    let mut is_empty = true;
    while let Some(page) = next_page(&mut log)? {
        is_empty = false;
        for version in &page {
            columns.print(&mut out, &event_of(version), Some(version))?;
        }
        out.flush()?;
    }
    out.end()?;
    print_coverage(&log);

    if is_empty {
        let missing = format!(
            "key `{}` has no changes in that part of the backup",
            escape::key(&key)
        );
        return Err(
            Failure::new(Code::NotFound, missing).advise("check the key, or add --prefix for a folder")
        );
    }
    Ok(())
}

fn open(args: &HistoryArgs, location: &str, query: ChangeQuery) -> Result<ChangeLog, Failure> {
    let archive = args.backup_key.open(location)?;
    // This comes first, so that an unreadable backup gets no advice about --since.
    let until = backup::find(&archive, args.until)?;
    let since = args
        .since
        .map(|since| backup::find(&archive, Some(since)))
        .transpose();
    let since = since.map_err(|failure| {
        failure
            .context("--since")
            .advise("leave out --since to read as far back as the backup reaches")
    })?;

    let scratch = std::env::temp_dir();
    progress::shown(|progress| ChangeLog::open(query, since.as_ref(), &until, &scratch, progress))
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
