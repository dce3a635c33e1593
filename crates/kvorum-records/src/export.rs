//! `export`: writes the records of one revision as JSON lines, sorted by key.

use std::ffi::OsString;
use std::io::{BufWriter, IsTerminal, Write};
use std::path::Path;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::args::{ClientArgs, LONG_TIMEOUT, is_dash};
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::{Failure, revision_failure};
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, revision_at};
use kvorum_cli::new_file::NewFile;
use kvorum_cli::permitted::{RESTRICTED, readable_parts};
use kvorum_cli::text::counted;
use kvorum_client::{Client, prefix_range};
use serde_json::json;

use crate::Running;
use crate::record::ExportLine;

/// Export records as JSON lines
#[derive(Args)]
#[command(before_help = example(&["kvorum export records.jsonl", "kvorum export --prefix app/ app.jsonl"]))]
#[command(after_help = moment::HELP)]
pub struct ExportArgs {
    /// File to write, or `-` for standard output. The file appears when it is complete
    #[arg(default_value = "-")]
    file: OsString,
    /// Prefix of the keys
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// The former spelling of --at for a revision
    #[arg(long, hide = true, default_value_t = 0)]
    rev: i64,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse, conflicts_with = "rev")]
    at: Option<Moment>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Writes the records to standard output or to a file.
pub async fn run(args: ExportArgs) -> Result<(), Failure> {
    start(args).await
}

fn start(args: ExportArgs) -> Running {
    Box::pin(export(args))
}

async fn export(args: ExportArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let range = prefix_range(args.syntax.read(args.prefix)?.as_encoded_bytes());
    let inspect = client.inspect().serializable(args.serializable);
    let at = revision_at(inspect, args.at).await?.unwrap_or(args.rev);
    if is_dash(&args.file) {
        let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
        let is_terminal = std::io::stdout().is_terminal();
        write(&client, range, at, args.serializable, &mut out, is_terminal).await?;
        return Ok(out.flush()?);
    }
    let path = Path::new(&args.file);
    if args.file.as_encoded_bytes().ends_with(b"/") {
        let failure = Failure::error(format!("cannot write {}: it names a directory", path.display()));
        return Err(failure.advise("name a file, or select keys with --prefix"));
    }
    let mut out = NewFile::at(path)?;
    let (records, revision) = write(&client, range, at, args.serializable, &mut out, false).await?;
    out.commit()?;
    match args.client.json() {
        true => println!("{}", json!({"records": records, "revision": revision})),
        false => eprintln!("exported {} at revision {revision}", counted(records, "record")),
    }
    Ok(())
}

/// Writes the records. Returns the record count and the revision at which they were read.
async fn write(
    client: &Client,
    range: (Bytes, Bytes),
    revision: i64,
    serializable: bool,
    out: &mut impl Write,
    is_terminal: bool,
) -> Result<(u64, i64), Failure> {
    let mut export = client.export(range.clone(), revision, serializable);
    // The parts that a restricted user may read, once the whole range has been refused.
    let mut later_parts: Option<std::vec::IntoIter<_>> = None;
    let mut records = 0;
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
            Err(refusal) if records == 0 && later_parts.is_none() => {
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
        for kv in &chunk {
            let line = ExportLine::new(&kv.key, &kv.value);
            if is_terminal {
                let text = serde_json::to_string(&line).map_err(std::io::Error::from)?;
                out.write_all(escape::json(&text).as_bytes())?;
            } else {
                serde_json::to_writer(&mut *out, &line).map_err(std::io::Error::from)?;
            }
            out.write_all(b"\n")?;
        }
        records += chunk.len() as u64;
    }
    Ok((records, export.revision()))
}
