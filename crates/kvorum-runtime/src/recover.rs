//! The operator's side of `kvorum recover`: ask, prepare, confirm, propose, and wait. `docs/design/recovery.md` explains the whole.
//!
//! Until the proposal, the command writes only a stage beside the member's data. After it, the members need the command no more.

mod checks;
mod finish;
mod host;
mod owner;
mod plan;
mod source;
mod survey;

use std::path::Path;

use kvorum_api::activity::now_ms;
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;

use self::host::Host;
use self::plan::Plan;
pub use self::source::Given;
use self::source::Sources;
use self::survey::{Earlier, Survey};
use crate::bootstrap::discovery;
use crate::bootstrap::restore::Progress;
use crate::directory::incarnation;
use crate::participant::short;
use crate::succession::protocol::{Origin, Uuid};
use crate::succession::switch;

/// What the operator asks for.
#[derive(Debug, Default)]
pub struct Request {
    /// The point in time in the backup.
    pub at: Option<BackupMoment>,
    /// The source, in place of the newest of the backup and the members.
    pub from: Option<Given>,
    /// The names of the members that are gone for good.
    pub lost: Vec<String>,
    /// Accept a source of another cluster, or one that was recovered before.
    pub force: bool,
}

impl Request {
    /// Whether the operator has chosen a state, and so accepts that later writes are discarded.
    fn is_chosen(&self) -> bool {
        self.at.is_some() || self.from.is_some()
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

    /// Returns whether to go on. With `has_doubts`, a warning has said that a check was not possible, or that newer data exists.
    fn confirm(&mut self, question: &str, has_doubts: bool) -> Result<bool, String>;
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
    checks::settings(&options)?;
    // Root may give a snapshot that the member's user cannot read.
    let snapshot = request.from.as_ref().map_or(Ok(None), Given::open_snapshot)?;
    owner::adopt(&options.data_dir)?;

    let host = Host::open(options)?;
    let survey = operator.show(|progress| Survey::take(&host, progress))?;
    survey.describe().iter().for_each(|line| operator.tell(line));
    checks::need(&host.options, &survey, request)?;
    checks::members(&host.options, &survey, request)?;
    if let Some(client_urls) = checks::login(&host.options, &survey) {
        operator.authorize(client_urls)?;
    }
    let successor: Uuid = incarnation().map_err(|error| error.to_string())?;
    let mut plan = Plan::draft(&host.options, successor, &survey, request)?;
    let sources = Sources::find(&host.options, &survey, request, &mut plan)?;
    sources.describe().iter().for_each(|line| operator.tell(line));

    let stage = host.create_stage(successor)?;
    let loaded = operator.show(|progress| sources.load(&host.options, snapshot, &stage.dir, progress));
    if loaded.is_err() && plan.keeps_own_data {
        // The files of a member change when it has a leader again, and then that is the better explanation.
        let latest = operator.show(|progress| Survey::take(&host, progress))?;
        checks::need(&host.options, &latest, request)?;
    }
    let (staged, source) = loaded?;
    let machine = staged.machine();
    let revision = machine.revision();
    match survey
        .recovered_from(machine.digest(), revision)
        .filter(|_| !request.force)
    {
        Some(Earlier::Working(cluster)) => {
            operator.tell(&format!(
                "Cluster {} was already recovered from revision {revision} of this source, so nothing was changed. To do it again, add --force.",
                short(cluster)
            ));
            return Ok(());
        }
        Some(Earlier::Leaderless(cluster)) => {
            return Err(format!(
                "cluster {} was already recovered from revision {revision} of this source, but has no leader now; start its members and \
                 wait; if it has lost its quorum, run the command without --at and --from; to discard its later writes, add --force",
                short(cluster)
            ));
        }
        Some(Earlier::Unfinished) => plan.protect_later_writes(&survey),
        None => {}
    }
    checks::room(&survey, &stage.dir)?;
    checks::kinship(&host, &survey, request, &sources, &staged, &mut plan)?;
    checks::sites(&host, &survey, &staged, &mut plan)?;
    checks::backup_is_abandoned(&survey, request, &sources, &staged, operator)?;
    plan.note_losses(&survey, request, &sources, &staged);

    plan.lines.iter().for_each(|line| operator.tell(line));
    let question = format!(
        "Recover revision {revision} from {source}? {}",
        survey.consequence()
    );
    if !operator.confirm(question.trim_end(), plan.has_doubts)? {
        return Ok(());
    }

    // The old cluster may have gone on while the operator was reading.
    let latest = operator.show(|progress| Survey::take(&host, progress))?;
    plan.check_still_valid(&latest, request)?;
    let terms = latest
        .replicas()
        .map(|replica| replica.term)
        .chain([machine.applied().0]);
    plan.recovery.origin = Origin {
        digest: machine.digest(),
        revision,
        // No cluster holds an election in each millisecond, so the Unix time is also above the terms of silent members.
        term: terms.fold(now_ms(), u64::max) + 1,
        size: survey.size,
        predecessor: survey.clusters().pop_first().unwrap_or(machine.cluster().uuid),
    };
    let source_cluster = machine.cluster().uuid;
    let newest = sources.newest_point(&latest);
    staged
        .found(
            &host.options,
            &stage.dir,
            &plan.recovery,
            survey.cluster_id(&host.options),
            &newest,
        )
        .map_err(|error| error.to_string())?;

    let store_bytes = checks::store_bytes(&stage.dir)?;
    stage.hand_over();
    let outcome = operator.show(|progress| finish::propose(&host, &plan.recovery, progress))?;
    if let finish::Outcome::Withdrawn(why) = outcome {
        // The next command removes a stage that stays.
        let _ = switch::discard_stage(&host.options, successor);
        return Err(why);
    }
    finish::wait(host, &plan, source_cluster, store_bytes, operator)
}
