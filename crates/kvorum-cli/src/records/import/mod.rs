//! `import`: reads records from a file ([`input`]) and writes them to the cluster.
//!
//! Each batch of records is one transaction, and several transactions are in flight at a time. **Two transactions in
//! flight never write the same key**, so if two records have the same key, the later one wins. To complete a failed
//! import, run it again.
//!
//! A regular file is read twice, so that nothing is written if a part of it is malformed.

mod dry_run;
mod input;
mod parts;
mod selection;
mod stored;
mod utf16;
mod window;

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use kvorum_client::{Client, Error, Op, Txn};
use serde_json::json;
use tokio::task::JoinSet;

use self::dry_run::DryRun;
use self::input::Place;
use self::selection::Selection;
use self::window::Window;
use crate::args::{ClientArgs, LONG_TIMEOUT, is_dash};
use crate::failure::{self, Code, Failure};
use crate::help::example;
use crate::records::Running;
use crate::text::counted;
use crate::{password, stdin};

/// A batch is full once its keys and values reach this many bytes, which is well below the request size limit.
const BATCH_BYTES: usize = 256 * 1024;
/// Minimum size of a file for which a progress bar is shown, in bytes.
const PROGRESS_BYTES: u64 = 1 << 20;

/// Import records from a JSON file
#[derive(Args)]
#[command(before_help = example(&["kvorum import records.jsonl"]))]
pub struct ImportArgs {
    /// File to read, or `-` for standard input: JSON objects, one after the other or in an array, with `key` and `value` (`key_b64` and
    /// `value_b64` for base64), or the output of `kvorum get -o json`, `etcdctl get -w json` or `GET /v1/keys`. It may be compressed with gzip
    file: OsString,
    /// Find what the import would refuse, and write no key. Without a cluster, the default limits apply
    #[arg(long)]
    dry_run: bool,
    /// Also import keys that have a lease in the file or in the cluster, such as locks. They become permanent
    #[arg(long)]
    include_leased: bool,
    /// Fail unless each key can be checked for a lease in the cluster, which needs the permission to read it
    #[arg(long, hide = true, conflicts_with = "include_leased")]
    skip_leased: bool,
    /// Import a list in which no record has a value, as from `etcdctl get --keys-only`. Its keys get empty values
    #[arg(long)]
    allow_empty_values: bool,
    /// Number of concurrent transactions
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1024))]
    in_flight: u16,
    /// Maximum number of records per transaction
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u8).range(1..=128))]
    batch: u8,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// The records of one transaction.
#[derive(Clone, Debug, Default)]
struct Batch {
    /// Place, key and value of each record.
    records: Vec<(Place, Bytes, Bytes)>,
    /// Total size of the keys and values.
    bytes: usize,
    /// How long it took to write the batch.
    latency: Duration,
    /// The keys that have a lease in the cluster.
    leased: Vec<Bytes>,
}

/// Writes the records of the file to the cluster.
pub async fn run(args: ImportArgs) -> Result<(), Failure> {
    start(args).await
}

fn start(args: ImportArgs) -> Running {
    Box::pin(import(args))
}

async fn import(args: ImportArgs) -> Result<(), Failure> {
    let unchanged = |failure: Failure| failure.context("nothing was imported");
    let client = (!args.dry_run)
        .then(|| args.client.client(LONG_TIMEOUT))
        .transpose()?;
    if let Some(client) = &client
        && (is_dash(&args.file) || stdin::is_named_by(&args.file))
    {
        password::check_before_data(client).await?;
    }
    let (input, length): (Box<dyn Read>, Option<u64>) = if is_dash(&args.file) {
        (Box::new(io::stdin()), None)
    } else {
        let path = Path::new(&args.file);
        let cannot = |error: io::Error| {
            Failure::usage(format!("cannot read {}: {}", path.display(), failure::os(&error)))
        };
        let file = File::open(path).map_err(cannot)?;
        let metadata = file.metadata().map_err(cannot)?;
        if metadata.is_dir() {
            return Err(Failure::usage(format!(
                "cannot read {}: it is a directory",
                path.display()
            )));
        }
        if metadata.is_file() && !args.dry_run {
            let again = Box::new(File::open(path).map_err(cannot)?);
            let selection = Selection::open(again, &args).map_err(unchanged)?;
            if !(selection.input.has_lines() && parts::are_well_formed(path, metadata.len())) {
                selection.read_to_end().map_err(unchanged)?;
            }
        }
        (Box::new(file), metadata.is_file().then_some(metadata.len()))
    };
    let dry_run = match args.dry_run {
        true => Some(DryRun::start(&args.client).await?),
        false => None,
    };
    let mut import = Import {
        client: client.or_else(|| dry_run.as_ref()?.client()),
        dry_run,
        in_flight_max: args.in_flight.into(),
        batch_max: args.batch.into(),
        window: Window::new(),
        running: JoinSet::new(),
        keys: HashSet::new(),
        records: 0,
        in_doubt: false,
        checks_leases: match (args.include_leased, args.skip_leased) {
            (true, _) => Some(false),
            (false, true) => Some(true),
            (false, false) => None,
        },
        must_check_leases: args.skip_leased,
        leased_keys: 0,
        progress: progress(length),
    };
    let started = Instant::now();
    let input = Box::new(import.progress.wrap_read(input));
    let mut selection = Selection::open(input, &args).map_err(unchanged)?;
    let outcome = import.run(&mut selection).await;
    import.progress.finish_and_clear();
    selection.leases.report();
    if import.leased_keys > 0 {
        eprintln!(
            "left out {} with a lease in the cluster; --include-leased overwrites such keys, and makes them permanent",
            counted(import.leased_keys, "key")
        );
    }
    let records = import.records;
    if let Err(failure) = outcome {
        if args.dry_run {
            return Err(failure);
        }
        // `records` counts only confirmed writes.
        let perhaps = match import.in_doubt {
            true => ", perhaps more",
            false => "",
        };
        return Err(failure.context(&format!(
            "import stopped, {} written{perhaps}",
            counted(records, "record")
        )));
    }
    if let Some(dry_run) = &import.dry_run {
        dry_run.finish().await?;
    }
    if selection.input.is_partial() {
        eprintln!(
            "warning: the file has only a part of its range, because it was read with a limit or lacks the next page"
        );
    }
    let elapsed = started.elapsed();
    match args.client.json() {
        true => println!(
            "{}",
            json!({"records": records, "seconds": elapsed.as_secs_f64()})
        ),
        false if args.dry_run => eprintln!("would import {}", counted(records, "record")),
        false => {
            eprintln!("imported {} in {}", counted(records, "record"), seconds(elapsed));
        }
    }
    Ok(())
}

/// Formats a duration: `67 ms`, `5.1 s`, `213 s`.
fn seconds(elapsed: Duration) -> String {
    match elapsed.as_secs_f64() {
        short if short < 1.0 => format!("{} ms", elapsed.as_millis()),
        some if some < 100.0 => format!("{some:.1} s"),
        long => format!("{long:.0} s"),
    }
}

fn progress(length: Option<u64>) -> ProgressBar {
    match length {
        Some(length) if length >= PROGRESS_BYTES && io::stderr().is_terminal() => {
            let style = ProgressStyle::with_template(
                "{bar:40} {percent:>3}%  {bytes}/{total_bytes}  {msg}  {eta} left",
            )
            .expect("the template is well-formed");
            ProgressBar::new(length).with_style(style)
        }
        _ => ProgressBar::hidden(),
    }
}

/// A failed batch: the error, and how many records were written before it occurred.
struct Stopped {
    failure: Failure,
    written: u64,
}

struct Import {
    /// `None` in a dry run without a cluster.
    client: Option<Client>,
    dry_run: Option<DryRun>,
    in_flight_max: usize,
    batch_max: usize,
    window: Window,
    running: JoinSet<Result<Batch, Stopped>>,
    /// Keys of the batches in flight, and of the batch that is being filled.
    keys: HashSet<Bytes>,
    /// Number of written records.
    records: u64,
    /// True if the import failed and may have written more records than `records` counts.
    in_doubt: bool,
    /// Whether each batch looks for keys with a lease in the cluster. `None` until the first batch has asked for leases.
    checks_leases: Option<bool>,
    /// Whether the import fails if the cluster refuses that check.
    must_check_leases: bool,
    /// Number of records that were left out by that check.
    leased_keys: u64,
    progress: ProgressBar,
}

impl Import {
    async fn run(&mut self, selection: &mut Selection) -> Result<(), Failure> {
        let mut batch = Batch::default();
        let result = loop {
            let (place, record) = match selection.next() {
                Ok(Some(record)) => record,
                Ok(None) => break Ok(()),
                Err(failure) => break Err(failure),
            };
            let key = record.key;
            let value = record.value.unwrap_or_default();
            if let Some(dry_run) = &mut self.dry_run {
                dry_run.check(place, &key, &value)?;
            }
            if batch.records.len() >= self.batch_max || batch.bytes >= BATCH_BYTES {
                self.send(std::mem::take(&mut batch)).await?;
            }
            // The earlier record with this key must be written first.
            while !self.keys.insert(key.clone()) {
                if batch.records.iter().any(|(_, batched, _)| *batched == key) {
                    self.send(std::mem::take(&mut batch)).await?;
                }
                self.drain().await?;
            }
            batch.bytes += key.len() + value.len();
            batch.records.push((place, key, value));
        };
        // Even if a record is malformed, write those before it.
        self.send(batch).await?;
        self.drain().await?;
        result
    }

    async fn send(&mut self, mut batch: Batch) -> Result<(), Failure> {
        let Some(client) = self.client.clone().filter(|_| !batch.records.is_empty()) else {
            self.count_written(&batch);
            return Ok(());
        };
        while self.running.len() >= self.in_flight_max || self.window.is_full() {
            self.finish_one().await?;
        }

        let checks_leases = match self.checks_leases {
            Some(known) => known,
            None => stored::may_have_leases(&client).await?,
        };
        self.checks_leases = Some(checks_leases);
        let must_check_leases = self.must_check_leases;
        let is_dry_run = self.dry_run.is_some();
        self.window.sent(batch.bytes);
        self.running.spawn(async move {
            let began = Instant::now();
            if checks_leases {
                remove_leased(&client, &mut batch, must_check_leases).await?;
            }
            if !is_dry_run {
                write(&client, &batch).await?;
            }
            batch.latency = began.elapsed();
            Ok(batch)
        });
        Ok(())
    }

    async fn finish_one(&mut self) -> Result<(), Failure> {
        let Some(finished) = self.running.join_next().await else {
            return Ok(());
        };
        let finished = finished.map_err(|error| Failure::error(format!("a write failed: {error}")))?;
        let batch = match finished {
            Ok(batch) => batch,
            Err(Stopped { failure, written }) => {
                self.records += written;
                self.in_doubt = failure.is_unknown();
                self.count_the_rest().await;
                return Err(failure);
            }
        };
        self.count_written(&batch);
        self.window.finished(batch.bytes, batch.latency);
        self.progress.set_message(counted(self.records, "record"));
        Ok(())
    }

    /// Counts the records of a batch, and lets later records have their keys.
    fn count_written(&mut self, batch: &Batch) {
        self.records += batch.records.len() as u64;
        self.leased_keys += batch.leased.len() as u64;
        for key in batch.records.iter().map(|(_, key, _)| key).chain(&batch.leased) {
            self.keys.remove(key);
        }
    }

    /// After a failure, waits for the batches in flight. They were sent, so the report must count them.
    async fn count_the_rest(&mut self) {
        while let Some(finished) = self.running.join_next().await {
            match finished {
                Ok(Ok(batch)) => self.records += batch.records.len() as u64,
                Ok(Err(Stopped { failure, written })) => {
                    self.records += written;
                    self.in_doubt |= failure.is_unknown();
                }
                Err(_) => self.in_doubt = true,
            }
        }
    }

    async fn drain(&mut self) -> Result<(), Failure> {
        while !self.running.is_empty() {
            self.finish_one().await?;
        }
        Ok(())
    }
}

/// Removes the records whose keys have a lease in the cluster, and notes those keys.
async fn remove_leased(client: &Client, batch: &mut Batch, must_check: bool) -> Result<(), Stopped> {
    let keys: Vec<Bytes> = batch.records.iter().map(|(_, key, _)| key.clone()).collect();
    batch.leased = match stored::leased(client, &keys).await {
        Ok(leased) => leased,
        // A user who may only write can still import.
        Err(Error::Rejected { .. }) if !must_check => Vec::new(),
        Err(error) => {
            let failure = Failure::from(error).context("cannot check which keys have a lease");
            return Err(Stopped { failure, written: 0 });
        }
    };
    batch.records.retain(|(_, key, _)| !batch.leased.contains(key));
    Ok(())
}

/// Writes a batch. If the server rejects the batch, retries record by record, so that the error can name the record.
async fn write(client: &Client, batch: &Batch) -> Result<(), Stopped> {
    let at = |written: usize, place: Place, error: Error| {
        let is_input =
            matches!(&error, Error::Rejected { code, .. } if *code == kvorum_client::Code::InvalidArgument);
        let failure = match is_input {
            true => Failure::from(error).with_code(Code::Usage),
            false => error.into(),
        };
        Stopped {
            failure: failure.context(&place.to_string()),
            written: written as u64,
        }
    };
    if batch.records.len() > 1 {
        let puts = batch.records.iter().map(|(_, key, value)| Op::put(key, value));
        match client.commit(puts.fold(Txn::new(), Txn::then)).await {
            Ok(_) => return Ok(()),
            Err(Error::Rejected { .. }) => {}
            Err(error) => return Err(at(0, batch.records[0].0, error)),
        }
    }
    for (written, (place, key, value)) in batch.records.iter().enumerate() {
        client
            .put(key, value)
            .await
            .map_err(|error| at(written, *place, error))?;
    }
    Ok(())
}

/// Entry point for `kvorum-fuzz`: whether all records of `input` are well-formed.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) -> bool {
    let Ok(mut input) = input::Input::new(Box::new(io::Cursor::new(input.to_vec()))) else {
        return false;
    };
    loop {
        match input.next() {
            Ok(Some((_, record))) => assert!(!record.key.is_empty()),
            ended => return ended.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_long_it_took() {
        let check = |ms: u64, expected: &str| assert_eq!(seconds(Duration::from_millis(ms)), expected);
        check(67, "67 ms");
        check(5_067, "5.1 s");
        check(213_400, "213 s");
    }
}
