//! The operator's side of `kvorum recover`: ask, prepare, confirm, propose, and wait. `docs/internals/design/recovery.md` explains the whole.
//!
//! Until the proposal, the command writes only a stage beside the member's data. After it, the members need the command no more.

mod accounts;
mod collect;
mod decision;
mod evidence;
mod finish;
mod host;
mod owner;
mod plan;
mod room;
mod source;
mod survey;
mod way_out;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

use kvorum_api::activity::now_ms;
use kvorum_datadir::incarnation;
use kvorum_datadir::recovery::switch;
use kvorum_mvcc::exchange::Accounts;
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;

pub use self::accounts::AccountChoice;
use self::collect::WriterWatch;
use self::decision::{location, members, sites};
use self::evidence::{BackupWriter, Evidence, SourceState};
use self::host::{Host, Stage};
pub use self::plan::Consent;
use self::plan::Plan;
use self::room::Room;
pub use self::source::Given;
use self::source::{Sources, Stored};
use self::survey::{Presumed, Survey};
use crate::bootstrap::discovery;
use crate::bootstrap::restore::Progress;
use crate::bootstrap::restore::successor::Staged;
use crate::recovery::policy::Policy;

/// What the operator asks for.
#[derive(Debug, Default)]
pub struct Request {
    /// The point in time in the backup.
    pub at: Option<BackupMoment>,
    /// The source, in place of the newest of the backup and the members.
    pub from: Option<Given>,
    /// The names of the members that are gone for good.
    pub lost: Vec<String>,
    /// Accept a source of another cluster, one that was recovered before, and the doubts of the plan.
    pub force: bool,
    /// Whose accounts the cluster gets, if those of the source are not the newest.
    pub accounts: Option<AccountChoice>,
}

impl Request {
    /// Whether the operator has chosen a state, and so accepts that later writes are discarded.
    fn is_chosen(&self) -> bool {
        self.at.is_some() || self.from.is_some()
    }

    /// Whether the newest accounts are worth a second restore. A backup without `at` is loaded up to its end anyway.
    fn needs_newest_accounts(&self) -> bool {
        let is_end_of_backup = self.at.is_none() && matches!(self.from, Some(Given::Location(_)));
        !is_end_of_backup && self.accounts != Some(AccountChoice::Source)
    }
}

/// The person or script that runs the command. An error ends the command, and has one line.
pub trait Operator {
    /// Shows a line of the plan or of the result.
    fn tell(&mut self, line: &str);

    /// The file that the operator has named with `--config`, which a suggested command needs too.
    fn config(&self) -> Option<&Path>;

    /// Shows the progress of `work`.
    fn show<T>(&mut self, work: impl FnOnce(Progress<'_>) -> T) -> T;

    /// Proves the role `root` to the members at these client URLs.
    fn authorize(&mut self, client_urls: Vec<String>) -> Result<(), String>;

    /// Asks whose accounts the cluster gets. Returns `None` if nobody can be asked.
    fn choose_accounts(&mut self) -> Result<Option<AccountChoice>, String>;

    /// Whether the command only shows the plan.
    fn is_dry_run(&self) -> bool;

    /// Returns whether to go on.
    fn confirm(&mut self, question: &str, consent: Consent) -> Result<bool, String>;
}

/// Recovers the cluster of the member with these options. Blocks. If it runs as root, the calling thread becomes the member's user.
///
/// # Errors
/// The recovery is refused, withdrawn, or not finished in time. The message says which, and what to do.
pub fn run(
    mut options: MemberOptions,
    request: &Request,
    operator: &mut impl Operator,
) -> Result<(), String> {
    discovery::configure(&mut options).map_err(|error| error.to_string())?;
    decision::check_settings(&options)?;
    // Root may give a snapshot that the member's user cannot read.
    let snapshot = request.from.as_ref().map_or(Ok(None), Given::open_snapshot)?;
    owner::adopt(&options.data_dir)?;

    let host = Host::open(options)?;
    let Some(prepared) = prepare(&host, request, snapshot, operator)? else {
        return Ok(());
    };
    prepared.plan.lines.iter().for_each(|line| operator.tell(line));
    let mut choice = request.accounts;
    if choice.is_none() && prepared.plan.accounts.differing.is_some() && !operator.is_dry_run() {
        choice = operator.choose_accounts()?;
        // Without an answer, the command ends before its last question.
        prepared.plan.accounts.resolve(&prepared.source.policy, choice)?;
    }
    match operator.confirm(prepared.question.trim_end(), prepared.plan.consent)? {
        true => carry_out(host, request, choice, prepared, operator),
        false => Ok(()),
    }
}

/// A recovery that only lacks its confirmation. The store in `staged` is closed before its stage is removed.
struct Prepared {
    plan: Plan,
    question: String,
    presumed: Presumed,
    sources: Sources,
    source: SourceState,
    staged: Staged,
    stage: Stage,
}

fn ask_members(host: &Host, presumed: &Presumed, operator: &mut impl Operator) -> Result<Survey, String> {
    operator.show(|progress| Survey::take(host, presumed, progress))
}

/// Shows what the members and the backup have, and chooses the source.
fn find_sources(
    host: &Host,
    request: &Request,
    operator: &mut impl Operator,
) -> Result<(Survey, Sources), String> {
    let options = &host.options;
    let presumed = Presumed::of(options);
    let mut survey = ask_members(host, &presumed, operator)?;
    survey.describe().iter().for_each(|line| operator.tell(line));
    if decision::is_needed(&survey, request) {
        decision::admit(options, &survey, request)?;
        if let Some(client_urls) = decision::login(options, &survey) {
            operator.authorize(client_urls)?;
        }
    }

    let stored = Stored::read(options);
    if location::is_ahead(&survey, &stored.evidence) {
        // A busy cluster has stored writes since the survey.
        survey = ask_members(host, &presumed, operator)?;
    }
    if !decision::is_needed(&survey, request) {
        return Err(decision::needless(options, &survey, &stored.evidence));
    }
    decision::admit(options, &survey, request)?;
    let sources = Sources::find(options, &survey, request, stored)?;
    sources.describe().iter().for_each(|line| operator.tell(line));
    Ok((survey, sources))
}

/// Loads the source, and collects the evidence for the plan. Returns `None` if this recovery is done already.
fn prepare(
    host: &Host,
    request: &Request,
    snapshot: Option<File>,
    operator: &mut impl Operator,
) -> Result<Option<Prepared>, String> {
    let options = &host.options;
    let (mut survey, mut sources) = find_sources(host, request, operator)?;
    let watched = sources
        .archive
        .clone()
        .filter(|_| location::must_watch(&survey, &sources.backup));
    let watch = watched.map(WriterWatch::start);
    let mut inspections = BTreeMap::new();
    collect::inspect(host, &survey, &mut inspections);
    members::check_obstacles(&inspections)?;

    let mut room = Room::count(
        options,
        &survey,
        sources.demand(options, &survey, snapshot.as_ref())?,
    )?;
    let successor = incarnation().map_err(|error| error.to_string())?;
    let stage = host.create_stage(successor)?;
    let loaded = operator.show(|progress| {
        room.guard(&survey, &stage.dir, progress, |progress| {
            sources.load(options, snapshot, &stage.dir, progress)
        })
    });
    if loaded.is_err() && !request.is_chosen() {
        check_still_leaderless(host, operator)?;
    }
    let (staged, name) = loaded?;
    let source = sources.examine(options, &survey, &staged)?;
    if let Some(line) = decision::repetition(&survey, request, &source)? {
        operator.tell(&line);
        return Ok(None);
    }
    room.confirm(&survey, &stage.dir)?;
    sources.reread_notice()?;
    let backup = &sources.backup;
    let presumed = members::presume(options, &survey, backup, &source);
    if presumed != Presumed::of(options) {
        survey = ask_members(host, &presumed, operator)?;
        members::check_all_empty(&survey)?;
        room.check_others(&survey)?;
    }

    // A slow member gets a second chance, and the source may have named further members.
    collect::inspect(host, &survey, &mut inspections);
    let mut evidence = Evidence {
        options,
        request,
        survey: &survey,
        backup,
        source: &source,
        inspections,
        backed_up: None,
        old_addresses: collect::old_addresses(host, &survey, &members::unasked(&survey, &source)),
        sites: collect::sites(host, &sites::known(&survey, &source)),
        writer: watch.map_or(Ok(BackupWriter::Absent), |watch| {
            await_watch(host, watch, operator)
        })?,
    };
    if request.needs_newest_accounts() && decision::lacks_newest_accounts(&evidence) {
        evidence.backed_up = read_backed_up_policy(&evidence, &sources, &room, &stage, operator);
    }
    let plan = decision::decide(&evidence, successor)?;
    let revision = source.history.revision;
    let question = format!(
        "Recover revision {revision} from {name}? {}",
        survey.consequence()
    );
    Ok(Some(Prepared {
        plan,
        question,
        presumed,
        sources,
        source,
        staged,
        stage,
    }))
}

/// A recovery goes on without this policy, and its plan says so.
fn read_backed_up_policy(
    evidence: &Evidence<'_>,
    sources: &Sources,
    room: &Room,
    stage: &Stage,
    operator: &mut impl Operator,
) -> Option<Policy> {
    let read = operator.show(|progress| {
        let scratch = tempfile::tempdir_in(&stage.dir).map_err(|error| error.to_string())?;
        room.guard(evidence.survey, scratch.path(), progress, |progress| {
            sources
                .policy_after(
                    evidence.options,
                    &evidence.source.history,
                    scratch.path(),
                    progress,
                )
                .map_err(|error| error.to_string())
        })
    });
    read.unwrap_or_else(|why| {
        operator.tell(&format!(
            "warning: cannot read the newest accounts from the backup: {why}"
        ));
        None
    })
}

fn await_watch(
    host: &Host,
    watch: WriterWatch,
    operator: &mut impl Operator,
) -> Result<BackupWriter, String> {
    operator.tell("Checking that no cluster writes to the backup any more.");
    let writer = operator.show(|progress| watch.finish(progress));
    if matches!(writer, BackupWriter::Alive) {
        check_still_leaderless(host, operator)?;
    }
    Ok(writer)
}

/// A cluster that has a leader again changes its files and its backup, and then that is the better explanation.
fn check_still_leaderless(host: &Host, operator: &mut impl Operator) -> Result<(), String> {
    match ask_members(host, &Presumed::of(&host.options), operator)?.has_leader() {
        true => Err("the cluster has a leader again, so nothing was changed; see `kvorum status`, and run the command again if it is still needed".to_owned()),
        false => Ok(()),
    }
}

/// The accounts that replace those of the source. A cluster with a leader may have changed its own since the plan.
fn final_accounts(
    host: &Host,
    latest: &Survey,
    plan: &mut Plan,
    source: &SourceState,
    choice: Option<AccountChoice>,
) -> Result<Option<Accounts>, String> {
    if latest.has_leader() {
        let mut inspections = BTreeMap::new();
        collect::inspect(host, latest, &mut inspections);
        if let Some((_, newest)) = accounts::of_members(latest, &inspections) {
            plan.accounts.compare(newest, &source.policy);
        }
    }
    plan.accounts.resolve(&source.policy, choice)
}

fn carry_out(
    host: Host,
    request: &Request,
    choice: Option<AccountChoice>,
    prepared: Prepared,
    operator: &mut impl Operator,
) -> Result<(), String> {
    let Prepared {
        mut plan,
        presumed,
        mut sources,
        source,
        stage,
        mut staged,
        ..
    } = prepared;
    let options = &host.options;
    // The old cluster may have gone on while the operator was reading.
    let latest = ask_members(&host, &presumed, operator)?;
    plan.check_still_valid(&latest, request)?;
    sources.reread_notice()?;
    location::check_still_undisputed(&latest, &sources.backup, &plan)?;
    if let Some(accounts) = final_accounts(&host, &latest, &mut plan, &source, choice)? {
        staged
            .replace_accounts(&accounts)
            .map_err(|error| error.to_string())?;
    }
    let terms = latest
        .replicas()
        .map(|replica| replica.term)
        .chain(source.history.term);
    // No cluster holds an election in each millisecond, so the Unix time is also above the terms of silent members.
    plan.recovery.origin.term = terms.fold(now_ms(), u64::max) + 1;
    let newest = sources.newest_point(&latest);
    staged
        .found(
            options,
            &stage.dir,
            &plan.recovery,
            latest.cluster_id(options),
            &newest,
        )
        .map_err(|error| error.to_string())?;

    let store_bytes = room::store_bytes(&stage.dir)?;
    stage.hand_over();
    let outcome = operator.show(|progress| finish::propose(&host, &plan.recovery, progress))?;
    if let finish::Outcome::Withdrawn(why) = outcome {
        // The next command removes a stage that stays.
        let _ = switch::discard_stage(options, plan.recovery.successor);
        return Err(why);
    }
    finish::wait(
        host,
        &plan,
        &latest,
        request,
        &source.history,
        store_bytes,
        operator,
    )
}
