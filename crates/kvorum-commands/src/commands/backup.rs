//! `backup` lists and verifies a backup. It needs a cluster only if it must ask for the location.

mod comparison;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kvorum_backup::{Archive, Location, Point};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, format_time};
use kvorum_cli::scratch::Scratch;
use kvorum_cli::{escape, progress};
use kvorum_client::proto::v1::BackupStatus;
use kvorum_lifecycle::restore::{Backup, Error as RestoreError, ErrorKind, open_backup_reporting};
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;
use serde_json::{Value, json};

use crate::commands::restore::SkipArgs;
use crate::inspect::words::{count, size};
use crate::local::borrow_s3_variables;
use crate::{ClientArgs, Format, Output, TIMEOUT, run_client};

const VERIFY_HELP: &str = "\
It also fails if the backup is stale, or belongs to another cluster. With a location, it compares only with a cluster that --endpoints, \
--context or --config names on the command line. With --at, it compares with none.";

/// List and verify the backup that members write continuously
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum backup list",
    "kvorum backup verify s3://backups/kvorum",
]))]
#[command(
    after_help = "`kvorum recover` restores the cluster from its backup, `kvorum restore` makes a copy, and `kvorum undo --from` brings single keys back."
)]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Show which points in time can be restored
    List(SourceArgs),
    /// Restore the latest point in time into a temporary directory, and compare its digest with the cluster's
    #[command(after_help = format!("{VERIFY_HELP}\n{}", moment::HELP))]
    Verify(VerifyArgs),
    /// Ask the members to store a new full backup
    Base(BaseArgs),
    /// Remove the notice that a diverged cluster has taken over the location, so that the stored backup can be restored
    ClearNotice(SourceArgs),
}

#[derive(Args)]
struct BaseArgs {
    /// Begin a new backup in a location from which the old one has vanished
    #[arg(long)]
    anew: bool,
    #[command(flatten)]
    source: SourceArgs,
}

// Flatten this last: the headings of the client options apply to all arguments after them.
#[derive(Args)]
struct SourceArgs {
    /// The directory or s3://BUCKET/PREFIX that the members have in --backup-to [default: that of the member on this machine, or
    /// of the cluster]
    location: Option<String>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
pub(crate) struct KeyArgs {
    /// File with the key of an encrypted backup
    #[arg(long, env = "KVORUM_BACKUP_KEY_FILE", value_name = "FILE")]
    pub(crate) backup_key_file: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct TakeoverArgs {
    /// Use the backup despite a notice that a diverged cluster took over its location
    #[arg(long)]
    accept_stored_history: bool,
}

#[derive(Args)]
struct VerifyArgs {
    #[command(flatten)]
    takeover: TakeoverArgs,
    /// Verify this point in time instead of the latest
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    /// Verify all full and incremental backups
    #[arg(long, conflicts_with = "at")]
    all: bool,
    /// Directory with space for the store [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Internal: the cluster of the member whose settings have supplied the location
    #[arg(long, hide = true, value_name = "UUID")]
    member_of: Option<u128>,
    /// Internal: the client options lead to the cluster that is meant, although there is a location
    #[arg(long, hide = true)]
    compare: bool,
    #[command(flatten)]
    skip: SkipArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// Runs a `backup` command.
pub fn run(args: BackupArgs) -> Result<(), Failure> {
    match args.action {
        Action::List(args) => list(&args),
        Action::Verify(args) => verify(&args),
        Action::Base(args) => ask_for_base(&args),
        Action::ClearNotice(args) => clear_notice(&args),
    }
}

pub(crate) fn failure(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}

impl KeyArgs {
    pub(crate) fn open(&self, location: &str) -> Result<Archive, Failure> {
        borrow_s3_variables(location);
        open_backup_reporting(location, self.backup_key_file.as_deref(), |line| {
            eprintln!("{line}")
        })
        .map_err(failure)
    }
}

impl TakeoverArgs {
    pub(crate) fn apply(&self, mut archive: Archive) -> Archive {
        if self.accept_stored_history {
            archive.accept_stored_history();
        }
        archive
    }
}

impl SourceArgs {
    fn open(&self) -> Result<Archive, Failure> {
        if self.client.output == Format::Raw {
            return Err(Failure::usage(
                "--output raw is for `get` and `ls`; use text or json",
            ));
        }
        self.key.open(&self.location()?)
    }

    /// The given location, or else the one that the cluster reports.
    fn location(&self) -> Result<String, Failure> {
        if let Some(location) = &self.location {
            return Ok(location.clone());
        }
        let mut location = String::new();
        let asked = run_client(self.client.clone(), async {
            let client = self.client.client(TIMEOUT)?;
            client.accept_status_login();
            location = client.inspect().backup().await?.location;
            Ok(())
        });
        asked.map_err(|failure| {
            failure.context("no location was given, and the cluster cannot be asked for it")
        })?;
        if location.is_empty() {
            return Err(Failure::error(
                "the cluster has no continuous backup; give a location, or set --backup-to on all members",
            ));
        }
        eprintln!(
            "using the cluster's backup in {}",
            escape::line(location.as_bytes())
        );
        Ok(location)
    }

    /// Prints the JSON, or else the lines.
    fn print(&self, value: &Value, lines: &[String]) -> Result<(), Failure> {
        let mut out = Output::start();
        match self.client.output {
            Format::Json => out.json(value)?,
            _ => lines.iter().try_for_each(|line| out.line(line.as_bytes()))?,
        }
        out.end()
    }
}

/// Finds a moment, and prints what the user should know about it. A time ago counts from this machine's clock.
pub(crate) fn find(archive: &Archive, at: Option<Moment>) -> Result<Backup, Failure> {
    Backup::new(archive, moment_of(at))
        .inspect(warn_of_notes)
        .map_err(failure)
}

/// Like [`find`], for commands that follow the changes from that moment on. No changes lead across a recovery.
pub(crate) fn find_within(archive: &Archive, at: Moment) -> Result<Backup, Failure> {
    let found = Backup::new(archive, moment_of(Some(at))).map_err(failure)?;
    if found.cluster() != archive.uuid() {
        return Err(Failure::error(
            "that point in time is before a recovery, and changes cannot be followed across one; to get its keys back, create a copy \
             with `kvorum restore` and --at, and use `kvorum export --endpoints RESTORED` and `kvorum import`; `kvorum history` reads \
             the earlier changes if --until is before the recovery too",
        ));
    }
    warn_of_notes(&found);
    Ok(found)
}

pub(crate) fn moment_of(at: Option<Moment>) -> BackupMoment {
    match at {
        Some(Moment::Revision(revision)) => BackupMoment::Revision(revision),
        Some(Moment::Time(ms)) => BackupMoment::Time(ms),
        Some(Moment::Ago(ms @ 1..)) => BackupMoment::Time(kvorum_api::activity::now_ms().saturating_sub(ms)),
        _ => BackupMoment::Newest,
    }
}

fn warn_of_notes(source: &Backup) {
    print_warnings(source.notes());
}

pub(crate) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
}

pub(crate) fn point_text(point: &Point) -> String {
    match known_time(point) {
        Some(ms) => format!("revision {} ({})", point.revision, format_time(ms)),
        None => format!("revision {}", point.revision),
    }
}

fn known_time(point: &Point) -> Option<u64> {
    Some(point.wall_ms).filter(|ms| *ms > 0)
}

pub(crate) fn point_json(point: &Point) -> Value {
    json!({"revision": point.revision, "time_ms": known_time(point)})
}

fn list(args: &SourceArgs) -> Result<(), Failure> {
    let archive = args.open()?;
    let (catalog, verified_ms) = (
        archive.catalog_to_restore().map_err(failure)?,
        archive.verified_ms().map_err(failure)?,
    );
    let (mut lines, mut spans, mut gaps) = (Vec::new(), Vec::new(), Vec::new());
    let mut bytes = catalog.bytes();
    let mut earlier_spans = Vec::new();
    for earlier in archive.earlier().iter().rev() {
        let catalog = earlier.catalog_to_restore().map_err(failure)?;
        bytes += catalog.bytes();
        for span in catalog.spans() {
            lines.push(format!("kept     {span}, before a recovery"));
            earlier_spans.push(json!({
                "cluster_uuid": earlier.cluster(),
                "first": point_json(&span.first()),
                "last": point_json(&span.last()),
            }));
        }
    }
    for span in catalog.spans() {
        let bases: Vec<Value> = span.bases().map(|base| point_json(&base)).collect();
        lines.push(format!(
            "kept     {span}, {}",
            count(bases.len() as u64, "full backup")
        ));
        spans.push(
            json!({"first": point_json(&span.first()), "last": point_json(&span.last()), "bases": bases}),
        );
        for (after, before) in catalog.gaps().iter().filter(|(after, _)| *after == span.last()) {
            lines.push(format!("MISSING  after {after} up to {before}"));
            gaps.push(json!({"after": point_json(after), "before": point_json(before)}));
        }
    }
    if spans.is_empty() {
        let since = if earlier_spans.is_empty() {
            ""
        } else {
            " since the last recovery"
        };
        lines.push(format!(
            "Nothing{since} can be restored: there is no complete full backup."
        ));
    }
    let takeover = archive.takeover().map_err(failure)?;
    lines.extend(takeover.iter().map(|histories| format!("NOTICE   {histories}")));
    let verified = verified_ms.map_or("never verified".to_owned(), |ms| {
        format!("last verified {}", format_time(ms))
    });
    lines.push(format!("{}, {verified}", size(bytes)));
    let value = json!({
        "cluster_uuid": archive.cluster(),
        "bytes": bytes,
        "verified_ms": verified_ms,
        "spans": spans,
        "earlier_spans": earlier_spans,
        "gaps": gaps,
        "takeover": takeover,
    });
    args.print(&value, &lines)
}

fn ask_for_base(args: &BaseArgs) -> Result<(), Failure> {
    let asked = match args.anew {
        true => {
            let location = args.source.location()?;
            borrow_s3_variables(&location);
            Location::open(&location, None).and_then(|location| location.allow_new_backup())
        }
        false => args.source.open()?.ask_for_base(),
    };
    asked.map_err(failure)?;
    let line = "requested a full backup; running members begin it within 20 s, and `kvorum backup list` shows it when it is stored";
    args.source.print(&json!({"requested": true}), &[line.to_owned()])
}

fn clear_notice(args: &SourceArgs) -> Result<(), Failure> {
    let is_cleared = args.open()?.clear_takeover().map_err(failure)?;
    let line = match is_cleared {
        true => "cleared the takeover notice; restores now use the stored history, so verify it",
        false => "the location has no takeover notice",
    };
    args.print(&json!({"cleared": is_cleared}), &[line.to_owned()])
}

/// Why a verification has not passed.
enum Unverified {
    /// The backup is at fault. The members must know.
    Damaged(RestoreError),
    Other(Failure),
}

impl From<Failure> for Unverified {
    fn from(failure: Failure) -> Unverified {
        Unverified::Other(failure)
    }
}

impl From<RestoreError> for Unverified {
    fn from(error: RestoreError) -> Unverified {
        match error.kind() {
            // The head could be read, so an object that cannot may be archived, or under a lost key of the server.
            ErrorKind::Damaged | ErrorKind::Unavailable => Unverified::Damaged(error),
            _ => Unverified::Other(failure(error)),
        }
    }
}

fn verify(args: &VerifyArgs) -> Result<(), Failure> {
    let archive = args.takeover.apply(args.source.open()?);
    let options = args.skip.options()?;
    let verification = archive.begin_verification().map_err(failure)?;
    let warn = |error: kvorum_backup::Error| {
        eprintln!("warning: cannot record the verification, so the members do not know of it: {error}");
    };
    match verify_moments(args, &archive, &options) {
        Err(Unverified::Other(failure)) => return Err(failure),
        Err(Unverified::Damaged(error)) => {
            verification
                .record_failure(&error.to_string())
                .unwrap_or_else(warn);
            return Err(failure(error));
        }
        // An old moment says nothing about the present backup.
        Ok(()) if args.at.is_some() => {}
        Ok(()) => verification.record_success().unwrap_or_else(warn),
    }
    if args.all {
        verify_predecessors(args, &archive, &options)
            .map_err(|failure| failure.context("the backup from before a recovery"))?;
    }
    if args.at.is_some() {
        comparison::note_not_compared("--at names one point in time");
    } else if args.compare || args.source.location.is_none() {
        comparison::compare(&archive, &args.source.client, args.member_of)?;
    } else {
        comparison::note_not_compared("name that cluster with --endpoints, --context or --config");
    }
    Ok(())
}

/// Damage is not recorded here, because no new full backup of the members can repair it.
fn verify_predecessors(args: &VerifyArgs, archive: &Archive, options: &MemberOptions) -> Result<(), Failure> {
    for earlier in archive.earlier() {
        // Retention has removed it, or its cluster never stored a full backup.
        if earlier.catalog_to_restore().map_err(failure)?.awaits_first_base() {
            continue;
        }
        verify_moments(args, &earlier, options).map_err(|unverified| match unverified {
            Unverified::Damaged(error) => failure(error),
            Unverified::Other(failure) => failure,
        })?;
    }
    Ok(())
}

fn verify_moments(args: &VerifyArgs, archive: &Archive, options: &MemberOptions) -> Result<(), Unverified> {
    // Only lost objects and a takeover notice keep the newest moment from being found.
    let lost = |error: RestoreError| match error.kind() {
        ErrorKind::Invalid => Unverified::Damaged(error),
        _ => error.into(),
    };
    let sources = match args.at {
        Some(_) => vec![find(archive, args.at)?],
        None if args.all => Backup::all(archive).map_err(lost)?,
        None => vec![
            Backup::within(archive, BackupMoment::Newest)
                .inspect(warn_of_notes)
                .map_err(lost)?,
        ],
    };
    let scratch = Scratch::within(&args.scratch.clone().unwrap_or_else(std::env::temp_dir))?;
    for source in sources {
        let verified = progress::shown(|progress| source.verify(options, scratch.path(), progress));
        let (reached, keys, hash) = verified?;
        print_warnings(reached.warning.as_slice());
        let moment = reached.point;
        let value =
            json!({"revision": moment.revision, "time_ms": known_time(&moment), "keys": keys, "hash": hash});
        let line = format!(
            "verified {}: {}, hash {hash}",
            point_text(&moment),
            count(keys, "key")
        );
        args.source.print(&value, &[line])?;
    }
    for (after, before) in archive.catalog_to_restore().map_err(failure)?.gaps() {
        eprintln!("warning: the restore points after {after} up to {before} are missing");
    }
    Ok(())
}

fn ago(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} minutes", seconds / 60),
        seconds @ 7200..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// The line of `kvorum status`.
pub(crate) fn describe(status: &BackupStatus) -> String {
    if status.revision == 0 && !status.error.is_empty() {
        return format!("backup to {}: FAILS: {}", status.location, status.error);
    }
    let state = match status.revision {
        0 => "nothing to restore yet".to_owned(),
        revision => format!(
            "{} old, up to revision {revision}, written by {}",
            ago(status.age_ms),
            status.writer
        ),
    };
    let verified = match status.verified_age_ms {
        0 => "never verified".to_owned(),
        ms => format!("verified {} ago", ago(ms)),
    };
    let error = Some(&status.error).filter(|error| !error.is_empty());
    let error = error.map(|error| format!("; FAILS: {error}")).unwrap_or_default();
    format!("backup to {}: {state}, {verified}{error}", status.location)
}

pub(crate) fn to_json(status: &BackupStatus) -> Value {
    json!({
        "location": status.location,
        "is_encrypted": status.is_encrypted,
        "writer": status.writer,
        "revision": Some(status.revision).filter(|revision| *revision > 0),
        "age_ms": status.age_ms,
        "verified_age_ms": Some(status.verified_age_ms).filter(|ms| *ms > 0),
        "error": Some(&status.error).filter(|error| !error.is_empty()),
    })
}
