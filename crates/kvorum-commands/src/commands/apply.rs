//! `apply`: makes the keys of a prefix equal to the files of a folder.
//!
//! The comparison handles every file, so it is in `kvorum-cli`, which a release build optimizes.

mod report;
mod writer;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_cli::records::folder::{Git, Listing, Plan, PlanOptions, check_prefix};

use self::report::Report;
use self::writer::{PlanWriter, RevisionSpan};
use crate::inspect::command_line::CommandLine;
use crate::inspect::words::{below, count};
use crate::signals::Signals;
use crate::{ClientArgs, LONG_TIMEOUT, bytes, run_client};

const AFTER_HELP: &str = "\
Each file becomes one key, byte for byte. Lines begin with + (added), - (deleted) or ~ (changed). The change is one \
transaction, which fails if another client changes one of its keys first. Git's own files, files that git ignores or has not \
checked out, editors' backup files and links out of the folder are skipped. Their keys stay as they are, and so do keys \
with a lease.";

/// Store the files of a folder as the keys of a prefix
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum apply config/ --prefix app/",
    "kvorum apply config/ --prefix app/ --prune --check",
]))]
#[command(after_help = AFTER_HELP)]
pub struct ApplyArgs {
    /// Folder with one file for each key
    folder: PathBuf,
    /// Prefix of the keys, with a slash at its end
    #[arg(long)]
    prefix: OsString,
    /// Delete the keys of the prefix that have no file
    #[arg(long)]
    prune: bool,
    /// Show the differences, and write nothing. Fails if the cluster would refuse the change
    #[arg(long)]
    dry_run: bool,
    /// Show the differences, and exit with 1 if there are any. Only reads
    #[arg(long)]
    check: bool,
    /// Use several transactions if the change does not fit into one. Readers can then see a part of it
    #[arg(long)]
    in_batches: bool,
    /// In UTF-8 files, drop byte order marks, and the final line end of a single line
    #[arg(long)]
    trim: bool,
    /// Also store unmerged files, and files on which their git filter has not run, such as pointers of Git LFS
    #[arg(long)]
    allow_placeholders: bool,
    /// Do not ask git. With --prune, this also deletes the keys of tracked files that are not checked out
    #[arg(long)]
    no_git: bool,
    /// Print the old and new values even if the output is not a terminal
    #[arg(long)]
    show_values: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

pub fn run(args: ApplyArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: ApplyArgs) -> Result<(), Failure> {
    let prefix = bytes(args.syntax.read(args.prefix.clone())?);
    let listing = list_files(&args, &prefix)?;
    let client = args.client.client(LONG_TIMEOUT)?;
    let options = PlanOptions {
        prunes: args.prune,
        trims: args.trim,
    };
    let plan = Plan::make(client.clone(), listing, prefix.clone(), options).await?;
    check_placeholders(&args, &plan)?;
    check_deletions(&args, &plan)?;
    let report = Report::begin(&plan, args.client.json(), args.show_values)?;

    let mut writer = PlanWriter::new(client, args.dry_run);
    let outcome = if plan.changes.is_empty() {
        Ok(())
    } else if args.check {
        let keys = count(plan.changes.len() as u64, "key");
        let message = format!("{} differs from {keys} {}", args.folder.display(), below(&prefix));
        Err(Failure::error(message).advise("apply the folder without --check, or update its files"))
    } else if args.dry_run {
        eprintln!("dry run: nothing was written");
        let outcome = writer.write(&plan.changes, args.in_batches).await;
        outcome.map_err(|failure| failure.context("the real run would fail"))
    } else {
        write(&mut writer, &plan, args.in_batches).await
    };

    // The batches before a failure stay written, so they need their undo as well.
    let undo = |span: &RevisionSpan| {
        CommandLine::new("undo", &[&prefix])
            .option("--since", Some(span.since))
            .option("--until", Some(span.until))
            .for_client(&args.client)
    };
    let undo_commands: Vec<String> = writer.spans.iter().rev().map(undo).collect();
    outcome.and(report.end(&writer, &undo_commands))
}

/// Lists the folder, and refuses a prune that looks like an unset variable or a failed checkout.
fn list_files(args: &ApplyArgs, prefix: &[u8]) -> Result<Listing, Failure> {
    check_prefix(prefix)?;
    if args.prune && prefix.is_empty() {
        let failure = Failure::usage(
            "cannot prune with an empty prefix: that would delete all other keys of the store",
        );
        return Err(failure.advise("give a prefix, such as --prefix app/"));
    }

    let git = if args.no_git { Git::Unused } else { Git::Asked };
    let listing = Listing::of(&args.folder, git)?;
    report::print_skipped(listing.skipped.iter());
    if listing.is_empty() {
        let message = format!("{} has no files to apply", args.folder.display());
        if args.prune {
            let failure = Failure::usage(message).context("cannot prune");
            return Err(
                failure.advise("check the folder, or delete the keys with `kvorum del --prefix PREFIX`")
            );
        }
        eprintln!("warning: {message}");
    }
    Ok(listing)
}

/// Refuses to store placeholders. `--check` stores nothing, so it only warns.
fn check_placeholders(args: &ApplyArgs, plan: &Plan) -> Result<(), Failure> {
    let Some((key, placeholder)) = plan.placeholders.first().filter(|_| !args.allow_placeholders) else {
        return Ok(());
    };
    let others = match plan.placeholders.len() - 1 {
        0 => String::new(),
        others => format!(" (and {})", count(others as u64, "other key")),
    };
    let message = format!("cannot apply `{}`{others}: {placeholder}", escape::key(key));
    if args.check {
        eprintln!("warning: {message}");
        return Ok(());
    }
    let failure = Failure::error(message).context("nothing was written");
    Err(failure.advise("to store such files as they are, add --allow-placeholders"))
}

/// Refuses to delete a key whose file git may track. `--check` deletes nothing.
fn check_deletions(args: &ApplyArgs, plan: &Plan) -> Result<(), Failure> {
    let Some(key) = plan.deletions_without_git.first().filter(|_| !args.check) else {
        return Ok(());
    };
    let message = format!(
        "nothing was written: cannot ask git whether the file of `{}` is deleted or only not checked out",
        escape::key(key)
    );
    Err(Failure::usage(message).advise(format!(
        "make `git status` work in the folder, or add --no-git to delete {} without a file",
        count(plan.deletions_without_git.len() as u64, "key")
    )))
}

async fn write(writer: &mut PlanWriter, plan: &Plan, may_split: bool) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let outcome = tokio::select! {
        outcome = writer.write(&plan.changes, may_split) => outcome,
        () = signals.next() => Err(Failure::new(Code::Unknown, "interrupted during a transaction")),
    };
    outcome.map_err(|failure| match writer.written {
        _ if failure.is_unknown() => failure.advise("--dry-run shows what is not written yet"),
        0 => failure.context("nothing was written"),
        written => failure.context(&format!("stopped after {written} of {} keys", plan.changes.len())),
    })
}
