//! `undo`: shows what it takes to set a prefix back, asks, and does it.
//!
//! It goes through the keys twice, page by page: for the plan, and to write. Both passes use the same three revisions, so the
//! second one reverts only what the first one showed, and the command can be repeated with them after any failure.
//! `--namespace` has a plan of its own, in [`kubernetes`].

mod backed;
mod kubernetes;
mod saved;
mod tally;

use std::ffi::OsString;
use std::io::Write;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, Resolver};
use kvorum_cli::progress::Steps;
use kvorum_client::proto::v1::{Difference, MomentResponse, UndoRequest, UndoResponse, VersionsRequest};
use kvorum_client::{Client, Inspect};
use serde_json::json;

use self::backed::Backed;
use self::tally::{Kind, Tally};
use crate::commands::backup::{KeyArgs, point_text};
use crate::commands::history::changed_folder;
use crate::inspect::command_line::CommandLine;
use crate::inspect::guard;
use crate::inspect::json::{difference, with_bytes};
use crate::inspect::words::{self, RESTRICTED, count, number};
use crate::range::{ImpliedPrefix, prefix_words};
use crate::signals::Signals;
use crate::{ClientArgs, LONG_TIMEOUT, Output, bytes, key, run_client};

/// How much of each value the plan fetches. The few values whose changed lines it shows are completed afterwards.
const PLAN_VALUE_BYTES: u32 = 256;

const AFTER_HELP: &str = "\
Undo writes new revisions, each key by compare-and-swap. It skips conflicts: keys that changed after --until or, \
without it, more than once. It skips keys that have a live lease now, and never restores a key whose lease has ended. \
Exit code 1 if a key was not reverted.";

/// Set the keys of a prefix back to an earlier time
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum undo app/ --since 15m",
    "kvorum undo app/ --since 41 --until 42 --yes",
    "kvorum undo app/config --exact --since yesterday --from s3://backups/kvorum",
    "kvorum undo /registry/ --namespace shop --since 3m",
]))]
#[command(after_help = format!("{AFTER_HELP}\n{}", moment::HELP))]
pub struct UndoArgs {
    /// Prefix of the keys; '' for all keys
    prefix: OsString,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Undo the changes after this time or revision
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    since: Moment,
    /// The last time or revision of the mistake
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    until: Option<Moment>,
    /// Take the old keys from the backup in this directory or s3://BUCKET/PREFIX, which reaches further back than the history, or from this snapshot file. Needs temporary space for the store
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    #[command(flatten)]
    key: KeyArgs,
    /// Restore only the deleted objects of this Kubernetes namespace, and overwrite nothing. PREFIX is the API server's, usually /registry/
    #[arg(long, value_name = "NAME", value_parser = kubernetes::parse_name, conflicts_with_all = ["exact", "include_leased", "plan_rev"])]
    namespace: Option<String>,
    /// State that kube-controller-manager is stopped on all nodes. Needed if a controller could replace a volume claim
    #[arg(long, requires = "namespace")]
    controller_manager_stopped: bool,
    /// Do not ask. Without it, nothing is written unless input and output are terminals
    #[arg(short, long)]
    yes: bool,
    /// Overwrite the conflicts, too. With --namespace, also restore objects that were deleted again after an undo, or whose owner is not found
    #[arg(long)]
    force: bool,
    /// Also delete and overwrite keys that have a live lease now. Holders of locks among them lose their locks
    #[arg(long)]
    include_leased: bool,
    /// Show the plan, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// List all keys, not only the first ten of each kind
    #[arg(long)]
    all: bool,
    /// Take PREFIX as one key
    #[arg(long, conflicts_with = "implied-prefix")]
    exact: bool,
    /// Revision of an earlier plan; changes after it are never overwritten [default: the newest]
    #[arg(long, value_name = "REVISION", value_parser = moment::parse_revision)]
    plan_rev: Option<i64>,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

impl UndoArgs {
    /// A user who is asked sees the plan as text, even with JSON output.
    fn shows_text_plan(&self) -> bool {
        !self.client.json() || (!self.yes && !self.dry_run && guard::can_ask())
    }

    async fn is_confirmed(&self, question: &str) -> Result<bool, Failure> {
        Ok(self.yes || (guard::can_ask() && guard::ask(question).await?))
    }

    /// This command with revisions in place of its moments, and without a question.
    fn command(&self, prefix: &[u8], since: i64, until: Option<i64>, plan_rev: Option<i64>) -> String {
        let key_file = self.from.as_ref().and(self.key.backup_key_file.as_ref());
        CommandLine::new("undo", &[prefix])
            .flag("--exact", self.exact)
            .option("--namespace", self.namespace.as_ref())
            .option("--from", self.from.as_ref())
            .option("--backup-key-file", key_file.map(|path| path.display()))
            .option("--since", Some(since))
            .option("--until", until)
            .option("--plan-rev", plan_rev)
            .flag("--controller-manager-stopped", self.controller_manager_stopped)
            .flag("--force", self.force)
            .flag("--include-leased", self.include_leased)
            .flag("--yes", true)
            .flag("-o json", self.client.json())
            .for_client(&self.client)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Plan,
    Write,
}

struct Undo<'a> {
    args: &'a UndoArgs,
    inspect: Inspect,
    backed: Option<Backed>,
    /// The prefix and the revisions. It has `force` if its one key only seems to be in conflict.
    request: UndoRequest,
    is_restricted: bool,
    out: Output,
}

pub fn run(args: UndoArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: UndoArgs) -> Result<(), Failure> {
    let prefix = args.syntax.read(args.prefix.clone())?;
    let prefix = if args.exact { key(prefix)? } else { bytes(prefix) };
    let client = args.client.client(LONG_TIMEOUT)?;
    if let Some(name) = &args.namespace {
        return kubernetes::undo_namespace(&client, &args, &prefix, name).await;
    }
    if !args.exact && matches!(&prefix[..], b"/registry" | b"/registry/") {
        eprintln!(
            "warning: this reverts the objects of all Kubernetes namespaces, and deletes new ones; to bring back deleted objects, \
             add --namespace NAME"
        );
    }
    let inspect = client.inspect().include_leased(args.include_leased);
    let mut backed = None;
    let (request, title) = match &args.from {
        Some(location) => {
            let Backed { past, revision, .. } =
                backed.insert(Backed::open(client.clone(), &args, location, &prefix).await?);
            let until = past.until.map(|until| (until.revision, point_text(&until)));
            plan_of(
                &args,
                prefix,
                (past.moment.revision, point_text(&past.moment)),
                until,
                *revision,
            )
        }
        None => resolve(&inspect, &args, prefix).await?,
    };
    let mut undo = Undo {
        args: &args,
        inspect,
        backed,
        request,
        is_restricted: false,
        out: Output::start(),
    };
    undo.say(&title)?;
    if args.exact {
        undo.accept_marked_object(&client).await?;
    }
    let mut plan = Tally::default();
    undo.pass(Pass::Plan, &mut plan, Steps::new("keys planned", None))
        .await?;
    if !args.client.json() {
        plan.complete_values(&client, &undo.request).await?;
    }
    undo.show(&plan)?;
    let planned = plan.keys(|kind| undo.reverts(kind));
    let question = format!("Revert {}?", count(planned, "key"));
    if planned > 0 && !args.dry_run && args.is_confirmed(&question).await? {
        return undo.write(&plan, planned).await;
    }
    undo.report(&plan, None)?;
    if args.exact && plan.keys(|_| true) == 0 {
        undo.explain_missing_key(&client).await?;
    }
    let outcome = match (args.dry_run, planned) {
        (true, _) => Ok(()),
        (false, 0) => undo.verdict(&plan),
        (false, _) => Err(unconfirmed()),
    };
    if planned > 0 && (args.dry_run || !guard::can_ask()) {
        eprintln!("to carry out this plan, run:\n  {}", undo.command());
    }
    undo.out.end().and(outcome)
}

fn unconfirmed() -> Failure {
    match guard::can_ask() {
        true => Failure::error("cancelled; nothing was written"),
        false => Failure::usage("nothing was written, because there is no terminal to ask on; add --yes"),
    }
}

/// The exit code of a timeout says that nothing changed, so a command that has written must not end with it.
fn after_writes(failure: Failure, has_written: bool) -> Failure {
    match has_written && failure.is_timeout() && !failure.is_unknown() {
        true => failure.with_code(Code::Error),
        false => failure,
    }
}

/// Turns the moments into revisions, once. Also returns the first line of the plan.
async fn resolve(
    inspect: &Inspect,
    args: &UndoArgs,
    prefix: Bytes,
) -> Result<(UndoRequest, String), Failure> {
    let mut resolver = Resolver::new(inspect.clone());
    let to = resolver.resolve("--since", args.since).await?;
    let mut later = async |flag, moment: Option<Moment>| -> Result<Option<MomentResponse>, Failure> {
        let Some(moment) = moment else { return Ok(None) };
        let found = resolver.resolve(flag, moment).await?;
        if found.revision < to.revision {
            let (found, to) = (words::moment(&found), words::moment(&to));
            return Err(Failure::usage(format!(
                "{flag} is {found}, which is before --since, {to}"
            )));
        }
        Ok(Some(found))
    };
    let until = later("--until", args.until).await?;
    later("--plan-rev", args.plan_rev.map(Moment::Revision)).await?;
    let revision = args
        .plan_rev
        .unwrap_or(until.as_ref().unwrap_or(&to).newest_revision);
    let named = |moment: &MomentResponse| (moment.revision, words::moment(moment));
    Ok(plan_of(
        args,
        prefix,
        named(&to),
        until.as_ref().map(named),
        revision,
    ))
}

/// The request and the first line of the plan. Each moment is its revision and its text.
fn plan_of(
    args: &UndoArgs,
    prefix: Bytes,
    to: (i64, String),
    until: Option<(i64, String)>,
    revision: i64,
) -> (UndoRequest, String) {
    let subject = match args.exact {
        true => format!("of the key {}", escape::key(&prefix)),
        false => words::below(&prefix),
    };
    let end = until.as_ref().map(|(_, text)| format!(", up to {text}"));
    let title = format!(
        "Undo the changes {subject} after {}{}.",
        to.1,
        end.unwrap_or_default()
    );
    let request = UndoRequest {
        prefix,
        to: to.0,
        until: until.map_or(0, |(until, _)| until.min(revision)),
        revision,
        is_key: args.exact,
        ..Default::default()
    };
    (request, title)
}

impl Undo<'_> {
    /// Whether a key of this kind in the plan gets written.
    fn reverts(&self, kind: Kind) -> bool {
        kind.is_revert() || (self.args.force && kind.is_conflict())
    }

    /// Prints a line, unless the output is JSON.
    fn say(&mut self, line: &str) -> Result<(), Failure> {
        if !self.args.client.json() {
            self.out.line(line.as_bytes())?;
        }
        self.out.flush()
    }

    async fn page(&mut self, pass: Pass, request: &UndoRequest) -> Result<UndoResponse, Failure> {
        match (&mut self.backed, pass) {
            (None, Pass::Plan) => Ok(self.inspect.plan_undo(request.clone()).await?),
            (None, Pass::Write) => Ok(self.inspect.undo(request.clone()).await?),
            (Some(backed), Pass::Plan) => backed.plan(request).await,
            (Some(backed), Pass::Write) => backed.undo(request).await,
        }
    }

    /// Lifts the conflict of a single key that Kubernetes has marked for deletion and then deleted.
    async fn accept_marked_object(&mut self, client: &Client) -> Result<(), Failure> {
        let request = UndoRequest {
            value_bytes_max: u32::MAX,
            ..self.request.clone()
        };
        if let Some(step) = self.page(Pass::Plan, &request).await?.steps.pop() {
            self.request.force =
                kubernetes::exact::is_one_deletion(client, self.args, &request, &step).await?;
        }
        Ok(())
    }

    /// Goes through all keys. After a failure, `tally` has the pages before it.
    async fn pass(&mut self, pass: Pass, tally: &mut Tally, mut progress: Steps) -> Result<(), Failure> {
        if self.args.all && self.out.is_terminal() && pass == Pass::Plan {
            progress.hide_bar();
        }
        let mut request = UndoRequest {
            // The plan is made without force, so that it names the conflicts that will be overwritten.
            force: self.request.force || (self.args.force && pass == Pass::Write),
            value_bytes_max: if pass == Pass::Plan { PLAN_VALUE_BYTES } else { 0 },
            ..self.request.clone()
        };
        loop {
            let page = self.page(pass, &request).await?;
            self.is_restricted |= page.is_restricted;
            for mut step in page.steps {
                let keys = step.difference.take().unwrap_or_default();
                let kind = Kind::of(&step, &keys);
                if self.args.all && (pass == Pass::Plan || !kind.is_revert()) {
                    self.list(pass, kind, &keys)?;
                }
                tally.add(kind, keys);
            }
            if page.next.is_empty() {
                return self.out.flush();
            }
            request.start = page.next;
            progress.report(tally.keys(|kind| pass == Pass::Plan || kind.is_revert()));
        }
    }

    /// Prints a line of `--all`.
    fn list(&mut self, pass: Pass, kind: Kind, keys: &Difference) -> Result<(), Failure> {
        let pass = if pass == Pass::Plan { "plan" } else { "skipped" };
        if self.args.client.json() {
            let mut line = difference(keys);
            line[pass] = kind.name().into();
            return self.out.json(&line);
        }
        let key = self.out.escaped_key(&keys.key);
        Ok(writeln!(self.out, "{pass}\t{}\t{key}", kind.name())?)
    }

    fn show(&mut self, plan: &Tally) -> Result<(), Failure> {
        if self.args.shows_text_plan() {
            plan.print_plan(&mut self.out, self.args.force)?;
        }
        if self.is_restricted {
            self.say(&format!("Note: {RESTRICTED}."))?;
        }
        match plan.keys(|_| true) {
            0 => self.say("Nothing to revert."),
            _ => self.out.flush(),
        }
    }

    /// For an empty plan of one key: if that key exists neither then nor now, the user has most likely chosen a wrong key or time.
    async fn explain_missing_key(&self, client: &Client) -> Result<(), Failure> {
        let UndoRequest { prefix: key, to, .. } = &self.request;
        if client.get(key).await?.is_some() {
            return Ok(());
        }
        let request = VersionsRequest {
            key: key.clone(),
            limit: 1,
            ..Default::default()
        };
        let in_history = self
            .inspect
            .versions(request)
            .await?
            .versions
            .first()
            .map(|version| version.revision);
        let in_backup = self
            .backed
            .as_ref()
            .map(|backed| backed.last_change(key))
            .transpose()?;
        let missing = format!(
            "key `{}` exists neither at revision {to} nor now",
            escape::key(key)
        );
        // It is no error if the key has existed, because the repetition of an undo that deleted it must succeed.
        if let Some(deleted) = in_history.or(in_backup.flatten()) {
            eprintln!(
                "{missing}; it was deleted at revision {deleted}, so --since {} brings it back",
                deleted - 1
            );
            return Ok(());
        }
        let advice = match (changed_folder(client, key).await, &self.backed) {
            (Some(folder), _) => format!("it is a folder: use {} instead of --exact", prefix_words(&folder)),
            (None, Some(_)) => "check the key, or give an earlier time".to_owned(),
            (None, None) => {
                "check the key, or give an earlier time and a backup with --from LOCATION".to_owned()
            }
        };
        Err(Failure::new(Code::NotFound, missing).advise(advice))
    }

    async fn write(mut self, plan: &Tally, planned: u64) -> Result<(), Failure> {
        // Not before the question: there, Ctrl-C ends the program at once.
        let mut signals = Signals::new()?;
        let mut result = Tally::default();
        let outcome = tokio::select! {
            outcome = self.pass(Pass::Write, &mut result, Steps::new("keys reverted", Some(planned))) => outcome,
            () = signals.next() => Err(Failure::error("interrupted")),
        };
        let reverted = result.keys(Kind::is_revert);
        if let Err(failure) = outcome {
            eprintln!("to finish the undo, run:\n  {}", self.command());
            self.report(plan, Some((&result, false)))?;
            let failure = after_writes(failure, reverted > 0);
            let progress = format!("at least {} of {}", number(reverted), count(planned, "key"));
            return Err(failure.context(&format!("undo stopped, {progress} reverted")));
        }
        self.report(plan, Some((&result, true)))?;
        let is_skipped = |kind: Kind| !kind.is_revert();
        // An attempt whose answer was lost, or somebody else, has reverted these.
        let already = plan.keys(|_| true).saturating_sub(result.keys(|_| true));
        if !self.args.client.json() && result.keys(is_skipped) != plan.keys(|kind| !self.reverts(kind)) {
            result.print_skipped(&mut self.out)?;
        }
        self.say(&format!("Reverted {}.", count(reverted + already, "key")))?;
        let verdict = self.verdict(&result);
        self.out.end().and(verdict)
    }

    /// Fails if keys were skipped.
    fn verdict(&self, tally: &Tally) -> Result<(), Failure> {
        let skipped = tally.keys(|kind| !kind.is_revert());
        if skipped == 0 {
            return Ok(());
        }
        let leased = match tally.keys(|kind| kind == Kind::Leased) {
            0 => String::new(),
            keys => format!(
                " ({} with a live lease, which only --include-leased reverts)",
                number(keys)
            ),
        };
        let failure = Failure::error(format!("{} not reverted{leased}", count(skipped, "key")));
        Err(match (tally.keys(Kind::is_conflict), self.args.until) {
            (0, _) => failure,
            (_, Some(_)) => failure.advise("`kvorum history KEY` shows a conflict, and --force overwrites it"),
            (_, None) => failure.advise(
                "`kvorum history KEY` shows a conflict; give the end of the mistake with --until, or overwrite with \
                 --force",
            ),
        })
    }

    /// Prints the JSON object. `result` has the keys of the second pass, and whether it is complete.
    fn report(&mut self, plan: &Tally, result: Option<(&Tally, bool)>) -> Result<(), Failure> {
        if self.args.client.json() {
            let report = json!({
                "to": self.request.to,
                "until": Some(self.request.until).filter(|until| *until > 0),
                "plan_rev": self.request.revision,
                "force": self.args.force,
                "include_leased": self.args.include_leased,
                "is_restricted": self.is_restricted,
                "plan": plan.to_json(),
                "result": result.map(|(tally, _)| tally.to_json()),
                "stopped": result.is_some_and(|(_, is_complete)| !is_complete),
                "command": self.command(),
            });
            self.out
                .json(&with_bytes(report, "prefix", &self.request.prefix))?;
        }
        self.out.flush()
    }

    /// The command that carries out this plan, whenever it is run.
    fn command(&self) -> String {
        let request = &self.request;
        let until = Some(request.until).filter(|until| *until > 0);
        self.args
            .command(&request.prefix, request.to, until, Some(request.revision))
    }
}
