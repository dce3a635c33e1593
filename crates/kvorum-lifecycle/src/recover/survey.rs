//! Asks every member of the settings and of the stored membership what it has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kvorum_datadir::identity::{initial_member_id, token_hash};
use kvorum_datadir::recovery::journal::Dataset;
use kvorum_datadir::recovery::protocol::{Position, Recovery, Role, Seat, Seats, Uuid};
use kvorum_options::MemberOptions;

use super::host::{Host, pause, unsupported};
use crate::bootstrap::restore::Progress;
use crate::recovery::message::{Addresses, Data, NoReport, Question, ReplicaReport, Report};
use crate::recovery::{configured, short};

/// How long a member may take to read its files, or to set them aside.
const FILES_TIMEOUT: Duration = Duration::from_secs(120);
/// For so many election timeouts, members may report a leader that has lost its majority. It steps down after two, and its
/// followers remember it for two more.
const HEARSAY_ELECTION_TIMEOUTS: u32 = 5;

#[derive(Default)]
pub(super) struct Survey {
    /// The report of the host is the first.
    pub(super) reports: Vec<Report>,
    pub(super) silent: BTreeMap<String, Silence>,
    /// The members of the old cluster.
    pub(super) seats: Seats,
    /// The size of a cluster with `discover`.
    pub(super) size: Option<usize>,
    /// The members as the old cluster has stored them. Those in `seats` have the addresses at which they answer now.
    pub(super) stored_seats: Seats,
    /// Whether no member has a membership, so that the seats are [`Presumed`].
    pub(super) is_presumed: bool,
}

/// The members to count on if none of them has stored a membership.
#[derive(PartialEq, Eq)]
pub(super) struct Presumed {
    pub(super) voters: Addresses,
    /// The size of a cluster with `discover`.
    pub(super) size: Option<usize>,
}

impl Presumed {
    pub(super) fn of(options: &MemberOptions) -> Presumed {
        Presumed {
            voters: configured(options, None),
            size: options.roster().ok().flatten().map(|roster| roster.size),
        }
    }
}

pub(super) struct Silence {
    why: String,
    /// Whether something accepts connections at the member's address.
    pub(super) is_listening: bool,
}

/// The state of an earlier recovery from the same source.
pub(super) enum Earlier {
    Working(Uuid),
    /// A member has the data of this successor, which may include new writes.
    Leaderless(Uuid),
    /// No member that answers has its data.
    Unfinished,
}

impl Survey {
    pub(super) fn take(host: &Host, presumed: &Presumed, progress: Progress<'_>) -> Result<Survey, String> {
        let options = &host.options;
        let own = (options.name.clone(), options.peer_address().to_string());
        let mut addresses = configured(options, None);
        addresses.extend([own]);
        let mut tried = BTreeSet::new();
        let began = Instant::now();
        loop {
            progress("asking the members", 0, 0);
            tried.extend(addresses.clone());
            let mut survey = Survey::ask(host, &addresses)?;
            survey.find_seats(options, presumed);

            let memberships = survey
                .replicas()
                .map(|replica| &replica.seats)
                .chain([&survey.seats]);
            let named = memberships
                .flatten()
                .map(|(name, seat)| (name.clone(), seat.address.clone()));
            let further: Addresses = named
                .chain(configured(options, survey.size))
                .filter(|member| !tried.contains(member) && survey.report(&member.0).is_none())
                .collect();
            // A stopped host makes no progress, so it is not waited for.
            let mut running = survey.reports.iter().skip(usize::from(host.is_stopped()));
            let is_leader_in_doubt = survey.has_leader_of_minority()
                && began.elapsed() < HEARSAY_ELECTION_TIMEOUTS * options.raft.election_timeout;
            match running.find(|report| is_busy_with_files(report)) {
                None if further.is_empty() && !is_leader_in_doubt => {
                    survey
                        .reports
                        .retain(|report| survey.seats.contains_key(&report.standing.name));
                    return Ok(survey);
                }
                Some(report) if began.elapsed() > FILES_TIMEOUT => {
                    return Err(format!(
                        "{} is still reading its data or setting it aside; see its log, and try again",
                        report.standing.name
                    ));
                }
                _ => addresses.extend(further),
            }
            pause(began);
        }
    }

    fn ask(host: &Host, addresses: &Addresses) -> Result<Survey, String> {
        let mut survey = Survey::default();
        for (name, mut answer) in host.ask(addresses.clone(), Question::Attend) {
            let address = &addresses[&name];
            let is_listening = answer.is_ok() || host.is_listening(address);
            if is_listening && answer.is_err() {
                // A member drops its connections when it begins to run, or to wait.
                let again = host.ask([(name.clone(), address.clone())].into(), Question::Attend);
                answer = again.into_values().next().unwrap_or(answer);
            }
            match answer {
                Ok(report) if name == host.options.name => survey.reports.insert(0, report),
                Ok(report) => survey.reports.push(report),
                Err(NoReport::Unsupported) => return Err(unsupported(&name)),
                Err(NoReport::Failed(why)) if name == host.options.name => {
                    return Err(format!(
                        "{name} has stopped answering: {why}; run the command again"
                    ));
                }
                Err(NoReport::Failed(why)) => drop(survey.silent.insert(name, Silence { why, is_listening })),
            }
        }
        Ok(survey)
    }

    /// The newest membership counts, or else the presumed one. A member of the settings that waits for its admission gets a seat too.
    pub(super) fn find_seats(&mut self, options: &MemberOptions, presumed: &Presumed) {
        let replicas = self.replicas().filter(|replica| !replica.seats.is_empty());
        let newest = replicas.max_by_key(|replica| self.rank(&replica.dataset));
        let decided = self
            .decisions()
            .find(|decided| !self.is_replaced(decided.successor));
        let (mut seats, size) = match (newest, decided) {
            (Some(replica), _) if !self.is_replaced(replica.dataset.cluster) => {
                (replica.seats.clone(), replica.size)
            }
            (_, Some(decided)) => (decided.seats.clone(), decided.origin.size),
            _ => {
                self.is_presumed = true;
                (voters(presumed.voters.clone()), None)
            }
        };
        self.size = presumed.size.map(|presumed| size.unwrap_or(presumed));
        self.stored_seats.clone_from(&seats);

        let wanted = configured(options, self.size);
        for standing in self.reports.iter().map(|report| &report.standing) {
            let is_wanted = standing.name == options.name || wanted.contains_key(&standing.name);
            let known = seats.get(&standing.name).map(|seat| seat.role);
            if let Some(role) = known.or(is_wanted.then_some(Role::Newcomer)) {
                seats.insert(
                    standing.name.clone(),
                    Seat {
                        address: standing.address.clone(),
                        role,
                    },
                );
            }
        }
        self.seats = seats;
    }

    pub(super) fn report(&self, name: &str) -> Option<&Report> {
        self.reports.iter().find(|report| report.standing.name == name)
    }

    pub(super) fn has_answered_at(&self, name: &str, address: &str) -> bool {
        self.report(name)
            .is_some_and(|report| report.standing.address == address)
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &ReplicaReport> {
        self.reports.iter().filter_map(|report| report.data.replica())
    }

    pub(super) fn decisions(&self) -> impl Iterator<Item = &Recovery> {
        self.reports
            .iter()
            .filter_map(|report| report.standing.record.decided.as_ref())
    }

    pub(super) fn is_replaced(&self, cluster: Uuid) -> bool {
        self.decisions()
            .any(|decided| decided.replaces.contains(&cluster))
    }

    /// Whether a member belongs to this cluster, or to a recovery that creates or replaces it.
    pub(super) fn knows(&self, cluster: Uuid) -> bool {
        let mut members = self.reports.iter();
        members.any(|report| report.standing.lineage().any(|known| known == cluster))
    }

    /// Whether the members write the backup of `owner`, or are about to continue it after a recovery.
    pub(super) fn may_own_backup_of(&self, owner: Uuid) -> bool {
        let continues =
            |decided: &Recovery| decided.replaces.contains(&owner) && !decided.origin.leaves_backup;
        self.clusters().contains(&owner) || self.decisions().any(continues)
    }

    /// The clusters that members belong to, and that have no known successor. There should be at most one.
    pub(super) fn clusters(&self) -> BTreeSet<Uuid> {
        let homes = self.reports.iter().filter_map(|report| report.standing.home());
        homes.filter(|cluster| !self.is_replaced(*cluster)).collect()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.reports.iter().any(|report| report.standing.has_leader)
    }

    pub(super) fn leader(&self) -> Option<&Report> {
        let leads = |report: &&Report| report.data.running().is_some_and(|running| running.leads);
        self.reports.iter().find(leads)
    }

    /// Either the other voters cannot be reached from here, or they have failed so recently that the rest have not noticed.
    fn has_leader_of_minority(&self) -> bool {
        let voters = self.seats.iter().filter(|(_, seat)| seat.role == Role::Voter);
        let has_leader = |name: &str| self.report(name).is_some_and(|report| report.standing.has_leader);
        let witnesses = voters.clone().filter(|(name, _)| has_leader(name));
        self.has_leader() && 2 * witnesses.count() <= voters.count()
    }

    /// A successor that has gone back in time is still newer than the cluster that it replaces.
    fn rank(&self, dataset: &Dataset) -> (bool, Position) {
        (!self.is_replaced(dataset.cluster), dataset.last)
    }

    /// The newest data, and the name of its member. Of equal ones, it is that of the host.
    pub(super) fn newest(&self) -> Option<(&str, &Dataset)> {
        let datasets = self.reports.iter().rev().filter_map(|report| {
            let own = report.data.replica().map(|replica| &replica.dataset);
            Some((report.standing.name.as_str(), own.or(report.kept.as_ref())?))
        });
        datasets.max_by_key(|(_, dataset)| self.rank(dataset))
    }

    /// What has become of the last recovery, if it began with this state.
    pub(super) fn recovered_from(&self, digest: u128, revision: i64) -> Option<Earlier> {
        let records = self.reports.iter().map(|report| &report.standing.record);
        let successors: Vec<Uuid> = records
            .flat_map(|record| record.decided.iter().chain(&record.agreed))
            .filter(|earlier| earlier.origin.digest == digest && earlier.origin.revision == revision)
            .map(|earlier| earlier.successor)
            .filter(|successor| !self.is_replaced(*successor))
            .collect();
        let among = |is_witness: fn(&Report) -> bool| {
            let witnesses = self.reports.iter().filter(|report| is_witness(report));
            witnesses
                .filter_map(|report| report.standing.cluster)
                .find(|cluster| successors.contains(cluster))
        };
        if let Some(cluster) = among(|report| report.standing.has_leader) {
            Some(Earlier::Working(cluster))
        } else if let Some(cluster) = among(|report| report.data.replica().is_some()) {
            Some(Earlier::Leaderless(cluster))
        } else {
            (!successors.is_empty() && !self.has_leader()).then_some(Earlier::Unfinished)
        }
    }

    /// The ID that clients know the cluster by. If no member has it, the settings give the one of their bootstrap.
    pub(super) fn cluster_id(&self, options: &MemberOptions) -> u64 {
        let token = &options.cluster_token;
        let founders: Vec<u64> = configured(options, Some(1))
            .keys()
            .map(|name| initial_member_id(token, name))
            .collect();
        let known = self.reports.iter().find_map(|report| report.cluster_id);
        known.unwrap_or((token_hash(token, &founders) >> 64) as u64)
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let cluster = self.clusters().first().map_or("The cluster".to_owned(), |uuid| {
            format!("Cluster {}", short(*uuid))
        });
        let mut lines = vec![match self.leader() {
            Some(leader) => format!(
                "{cluster} is working, and its leader is {}.",
                leader.standing.name
            ),
            None if self.has_leader() => {
                format!("{cluster} is working, but its leader does not answer here.")
            }
            None => format!("{cluster} has no leader."),
        }];
        for name in self.seats.keys() {
            let state = match (self.report(name), self.silent.get(name)) {
                (Some(report), _) => state_of(report),
                (None, Some(silence)) => format!("does not answer: {}", silence.why),
                (None, None) => "does not answer".to_owned(),
            };
            lines.push(self.row(name, &state));
        }
        lines
    }

    /// A line in the table of members.
    pub(super) fn row(&self, name: &str, state: &str) -> String {
        let width = self
            .seats
            .keys()
            .map(String::len)
            .fold("backup".len(), usize::max);
        format!("  {name:width$}  {state}")
    }

    /// The sentence that follows the question.
    pub(super) fn consequence(&self) -> String {
        let holders = self
            .reports
            .iter()
            .filter(|report| !matches!(report.data, Data::Empty));
        let names: BTreeSet<&String> = holders.map(|report| &report.standing.name).collect();
        match names.is_empty() {
            true => String::new(),
            false => format!("The data of {} is set aside.", list(names)),
        }
    }
}

/// Such a member soon has another report, so a plan must not be based on this one.
fn is_busy_with_files(report: &Report) -> bool {
    matches!(report.data, Data::Unread) || report.standing.record.is_switching
}

fn state_of(report: &Report) -> String {
    let state = match (&report.data, &report.kept) {
        (Data::Usable(replica), _) => format!("has {}", replica.dataset.known_history()),
        (Data::Unreadable(why), _) => format!("cannot read its data: {why}"),
        (Data::Deleted, _) => "runs, but its files were deleted".to_owned(),
        (Data::Empty | Data::Unread, Some(kept)) => format!("has set {} aside", kept.known_history()),
        (Data::Empty | Data::Unread, None) => "is empty".to_owned(),
    };
    let record = &report.standing.record;
    let decided = record
        .decided
        .as_ref()
        .filter(|_| matches!(report.data, Data::Empty));
    let (relation, Recovery { host, origin, .. }) = match (record.agreed.last(), decided) {
        (Some(agreed), _) => ("waits for", agreed),
        (None, Some(decided)) => ("has no data from", decided),
        (None, None) => return state,
    };
    format!(
        "{state}, and {relation} the recovery of revision {} by {host}",
        origin.revision
    )
}

pub(super) fn voters(addresses: Addresses) -> Seats {
    let role = Role::Voter;
    let members = addresses.into_iter();
    members
        .map(|(name, address)| (name, Seat { address, role }))
        .collect()
}

pub(super) fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names
        .into_iter()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ")
}
