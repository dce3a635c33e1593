//! `export`: writes the records of one revision as JSON lines, sorted by key, or as the files of a folder.

use std::ffi::OsString;
use std::io::{BufWriter, IsTerminal, Write};
use std::path::Path;

use clap::Args;
use kvorum_client::{Client, KeyValue, prefix_range};
use serde_json::json;

use crate::args::{ClientArgs, LONG_TIMEOUT, is_dash};
use crate::escape::{self, KeySyntax};
use crate::failure::{Failure, revision_failure};
use crate::help::example;
use crate::moment::{self, Moment, revision_at};
use crate::new_file::{NewFile, is_standard_output};
use crate::permitted::{RESTRICTED, readable_parts};
use crate::records::Running;
use crate::records::folder::{NewFolder, check_prefix};
use crate::records::leased::LeaseFilter;
use crate::records::record::ExportLine;
use crate::text::counted;

/// Export records as JSON lines, or as the files of a folder
#[derive(Args)]
#[command(before_help = example(&["kvorum export records.jsonl", "kvorum export --prefix app/ app.jsonl", "kvorum export --prefix app/ config/"]))]
#[command(after_help = moment::HELP)]
pub struct ExportArgs {
    /// File, pipe or device to write, or `-` for standard output. A file appears when it is complete. A new or empty folder, with a slash at its end, gets one file for each key
    #[arg(default_value = "-")]
    file: OsString,
    /// Prefix of the keys
    #[arg(long)]
    prefix: Option<OsString>,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    /// Also export keys that have a lease, such as locks. An import makes them permanent
    #[arg(long)]
    include_leased: bool,
    /// Names the default
    #[arg(long, hide = true, conflicts_with = "include_leased")]
    skip_leased: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The records to export.
struct Selection {
    client: Client,
    prefix: Vec<u8>,
    revision: i64,
    serializable: bool,
    includes_leased: bool,
}

struct Exported {
    records: u64,
    leases: LeaseFilter,
    revision: i64,
}

/// Writes the records to standard output, a file or a folder.
pub async fn run(args: ExportArgs) -> Result<(), Failure> {
    start(args).await
}

fn start(args: ExportArgs) -> Running {
    Box::pin(export(args))
}

async fn export(args: ExportArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let prefix = args
        .syntax
        .read(args.prefix.clone().unwrap_or_default())?
        .into_encoded_bytes();
    let inspect = client.inspect().serializable(args.serializable);
    let revision = revision_at(inspect, args.at).await?.unwrap_or(0);
    let selection = Selection {
        client,
        prefix,
        revision,
        serializable: args.serializable,
        includes_leased: args.include_leased,
    };

    let path = Path::new(&args.file);
    if is_dash(&args.file) || is_standard_output(path) {
        let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
        let is_terminal = std::io::stdout().is_terminal();
        let exported = read(&selection, |record| write_line(&mut out, record, is_terminal)).await?;
        out.flush()?;
        exported.leases.report();
        return Ok(());
    }

    let exported = if args.file.as_encoded_bytes().ends_with(b"/") || path.is_dir() {
        // `export app/` reads like `ls app/`, but would write the whole store into a folder of that name.
        if args.prefix.is_none() {
            let failure = Failure::error(format!("cannot write {}: it names a directory", path.display()));
            return Err(failure.advise("name a file, or select the keys for this folder with --prefix"));
        }
        write_folder(&selection, path).await?
    } else {
        write_file(&selection, path).await?
    };
    exported.leases.report();
    let Exported {
        records, revision, ..
    } = exported;
    match args.client.json() {
        true => println!("{}", json!({"records": records, "revision": revision})),
        false => eprintln!("exported {} at revision {revision}", counted(records, "record")),
    }
    Ok(())
}

fn write_line(out: &mut impl Write, record: &KeyValue, is_terminal: bool) -> Result<(), Failure> {
    let line = ExportLine::new(&record.key, &record.value).to_json();
    let line = if is_terminal { escape::json(&line) } else { line };
    Ok(writeln!(out, "{line}")?)
}

async fn write_file(selection: &Selection, path: &Path) -> Result<Exported, Failure> {
    let mut out = NewFile::at(path)?;
    let is_terminal = out.as_file().is_terminal();
    let exported = read(selection, |record| write_line(&mut out, record, is_terminal)).await?;
    out.commit()?;
    Ok(exported)
}

async fn write_folder(selection: &Selection, path: &Path) -> Result<Exported, Failure> {
    check_prefix(&selection.prefix)?;
    let mut folder = NewFolder::at(path, &selection.prefix)?;
    let exported = read(selection, |record| folder.add(&record.key, &record.value)).await?;
    folder.commit()?;
    Ok(exported)
}

/// Passes each record to `write`.
async fn read(
    selection: &Selection,
    mut write: impl FnMut(&KeyValue) -> Result<(), Failure>,
) -> Result<Exported, Failure> {
    let Selection {
        ref client,
        revision,
        serializable,
        ..
    } = *selection;
    let range = prefix_range(&selection.prefix);
    let mut export = client.export(range.clone(), revision, serializable);
    // The parts that a restricted user may read, once the whole range has been refused.
    let mut later_parts: Option<std::vec::IntoIter<_>> = None;
    let mut exported = Exported {
        records: 0,
        leases: LeaseFilter::new(selection.includes_leased),
        revision,
    };
    loop {
        let chunk = match export.next().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => match later_parts.as_mut().and_then(Iterator::next) {
                Some(part) => {
                    export = client.export(part, export.revision(), serializable);
                    continue;
                }
                None => break,
            },
            Err(refusal) if exported.records == 0 && later_parts.is_none() => {
                let mut parts = match readable_parts(client, &range, refusal).await {
                    Ok(parts) => parts.into_iter(),
                    Err(error) => return Err(revision_failure(client, revision, error).await),
                };
                eprintln!("{RESTRICTED}");
                export = client.export(parts.next().expect("a part is readable"), revision, serializable);
                later_parts = Some(parts);
                continue;
            }
            Err(error) => return Err(revision_failure(client, revision, error).await),
        };
        for record in &chunk {
            if exported.leases.admits(record.lease != 0) {
                write(record)?;
                exported.records += 1;
            }
        }
    }
    exported.revision = export.revision();
    Ok(exported)
}
