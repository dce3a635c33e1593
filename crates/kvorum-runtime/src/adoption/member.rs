//! A member of etcd on its way to kvorum: it takes the steps that [`kvorum_node::adoption`] decides.

use std::time::{Duration, Instant};

use kvorum_api::options::ServeOptions;
use kvorum_model::MemberRecord;
use kvorum_node::adoption::{self, Choice, Rank, Standing, Step};
use kvorum_proto::kvorum::v1::{Adoption, IntroduceResponse};
use kvorum_raft::Configuration;
use tokio::sync::watch;

use super::files::Files;
use super::{message, unusable};
use crate::directory::others;
use crate::ending::StartError;
use crate::listeners::Listeners;
use crate::peers::starting::{Found, Starting};
use crate::restore::state::{State, new_store};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);
/// Between two lines about the progress of a conversion, and before the first warning of a wait.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const WHY: &str = "this member is taking over its data directory from etcd";

/// A member whose etcd directory is open and locked.
pub(crate) struct Adopter<'a> {
    options: &'a ServeOptions,
    files: Files,
    etcd: kvorum_etcd::Directory,
    pub(crate) configuration: Configuration,
    pub(crate) members: Vec<MemberRecord>,
    standing: Standing,
    /// Whether this process has converted the directory, or has begun to.
    has_store: bool,
}

impl<'a> Adopter<'a> {
    pub(super) fn open(options: &'a ServeOptions, choice: Choice) -> Result<Adopter<'a>, StartError> {
        let files = Files::of(options);
        let etcd =
            kvorum_etcd::Directory::open(&files.snap, &files.wal).map_err(|error| refusal(options, error))?;
        let (mut configuration, mut members) = (Configuration::default(), Vec::new());
        for (&id, member) in etcd.members() {
            match member.is_learner {
                true => configuration.learners.insert(id),
                false => configuration.voters.insert(id),
            };
            let address = |url: &String| {
                let rest = url.split_once("://").map_or(url.as_str(), |(_, rest)| rest);
                rest.trim_end_matches('/').to_owned()
            };
            members.push(MemberRecord {
                id,
                name: member.name.clone(),
                peer_addresses: member.peer_urls.iter().map(address).collect(),
                ..MemberRecord::default()
            });
        }
        let rank = Rank::new(etcd.last().term, etcd.last().index, etcd.member_id());
        Ok(Adopter {
            options,
            files,
            standing: Standing::new(rank, configuration.is_voter(rank.member), choice),
            etcd,
            configuration,
            members,
            has_store: false,
        })
    }

    /// The IDs of the cluster and of this member.
    pub(crate) fn ids(&self) -> (u64, u64) {
        (self.etcd.cluster_id(), self.etcd.member_id())
    }

    /// Makes this member the founder of a cluster without the others.
    pub(crate) fn go_alone(&mut self) -> Result<(), StartError> {
        let own = self.standing.rank;
        self.configuration = Configuration::of_voters([own.member]);
        // Its peer address is the one in its flags from now on.
        self.members.clear();
        self.convert(&watch::channel(false).1)?;
        self.choose(Choice::Founder(own))
    }

    /// Returns when the founder is known, and stored.
    pub(super) fn agree(
        &mut self,
        listeners: &Listeners,
        runtime: &tokio::runtime::Runtime,
        stopped: &watch::Receiver<bool>,
    ) -> Result<(), StartError> {
        let (calls, service) = (
            listeners.calls(self.options),
            Starting::new(&self.options.name, WHY),
        );
        self.introduce(&service);
        let _server = service.serve(listeners)?;
        let peers = self.members.iter().filter(|member| member.id != self.ids().1);
        let addresses = match self.members.is_empty() {
            true => others(self.options),
            false => peers.flat_map(|member| member.peer_addresses.clone()).collect(),
        };
        let (mut reported, mut since) = (String::new(), Instant::now());
        while !matches!(self.standing.choice, Choice::Founder(_)) {
            if *stopped.borrow() {
                return Err(StartError::Stopped);
            }
            let found = service.survey(&calls, runtime.handle(), &addresses);
            let meets_etcd = found.iter().any(|(_, found)| matches!(found, Found::Etcd));
            let peers = self.standings(&found)?;
            match adoption::next(&self.standing, &self.configuration, &peers, meets_etcd) {
                Step::Choose(Choice::Supports(rank)) if rank == self.standing.rank && !self.has_store => {
                    self.convert(stopped)?;
                    since = Instant::now();
                }
                Step::Choose(choice) => {
                    self.choose(choice)?;
                    self.introduce(&service);
                }
                wait => {
                    let why = self.describe(wait, &found);
                    if why != reported && (meets_etcd || since.elapsed() >= REPORT_INTERVAL) {
                        tracing::warn!("{why}");
                        (reported, since) = (why, Instant::now());
                    }
                    std::thread::sleep(PAUSE);
                }
            }
        }
        Ok(())
    }

    fn introduce(&self, service: &Starting) {
        let (cluster_id, member_id) = self.ids();
        service.identify(
            cluster_id,
            member_id,
            Some(message::encode(cluster_id, &self.standing)),
        );
    }

    /// The standings of the members of this cluster.
    ///
    /// # Errors
    /// The cluster runs as kvorum already, and this member must not join it.
    fn standings(&self, found: &[(String, Found)]) -> Result<Vec<Standing>, StartError> {
        let mut standings = Vec::new();
        for (_, found) in found {
            let Some((answer, adoption)) = self.adopting(found) else {
                continue;
            };
            let standing = message::decode(&adoption);
            let lacks_writes =
                matches!(standing.choice, Choice::Founder(founder) if founder.index < self.etcd.committed());
            let why = match answer {
                _ if answer.caller_has_run => {
                    "this member has run in it before, so this directory is an old copy"
                }
                _ if answer.caller_is_unknown => "this member does not belong to it",
                _ if lacks_writes => "this directory has committed writes that it lacks",
                _ => {
                    standings.push(standing);
                    continue;
                }
            };
            return Err(unusable(
                self.options,
                format!(
                    "it holds data of etcd, but the cluster runs as kvorum on {}, and {why}; nothing was changed; add this \
                     member again with an empty directory, or stop all members and put etcd's data back on each",
                    answer.name
                ),
            ));
        }
        Ok(standings)
    }

    /// The answer of a member that has, or has had, a directory of this etcd cluster.
    fn adopting<'f>(&self, found: &'f Found) -> Option<(&'f IntroduceResponse, Adoption)> {
        let Found::Kvorum(answer) = found else { return None };
        Some((
            answer,
            answer
                .adoption
                .filter(|adoption| adoption.cluster_id == self.ids().0)?,
        ))
    }

    fn describe(&self, wait: Step, found: &[(String, Found)]) -> String {
        let absent = found.iter().filter(|(_, found)| self.adopting(found).is_none());
        let absent = absent.map(|(address, found)| match found {
            Found::Kvorum(_) => format!("{address} runs kvorum with other data"),
            Found::Etcd => format!("{address} runs etcd"),
            Found::Nothing(why) if why.contains(address.as_str()) => why.clone(),
            Found::Nothing(why) => format!("{address}: {why}"),
        });
        let absent = absent.collect::<Vec<_>>().join("; ");
        match wait {
            Step::WaitForEtcd => format!(
                "kvorum and etcd cannot be members of one cluster ({absent}); this member has changed nothing and serves \
                 nothing: stop all members and start all as kvorum, or start etcd here again"
            ),
            Step::WaitFor(id) => {
                let known = self
                    .members
                    .iter()
                    .find(|member| member.id == id && !member.name.is_empty());
                let name = known.map_or(format!("{id:016x}"), |member| member.name.clone());
                let absent = if absent.is_empty() {
                    absent
                } else {
                    format!(" ({absent})")
                };
                format!("waiting for member {name}, whose etcd data is the newest{absent}")
            }
            _ => format!(
                "waiting for a majority of the members to start as kvorum on their etcd data ({absent}); if they are lost \
                 for good, start this member with --force-new-cluster"
            ),
        }
    }

    fn convert(&mut self, stopped: &watch::Receiver<bool>) -> Result<(), StartError> {
        let (options, started) = (self.options, Instant::now());
        let Rank { term, index, .. } = self.standing.rank;
        tracing::info!(term, index, "converting etcd's data directory");
        self.has_store = true;
        self.files
            .prepare_store()
            .map_err(|error| refusal(options, error))?;
        let store = new_store(options, &self.files.store).map_err(|error| refusal(options, error))?;
        let mut reported = started;
        let mut progress = |read: u64, total: u64| {
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                tracing::info!("converted {} of at most {} MiB", read >> 20, total >> 20);
            }
            !*stopped.borrow()
        };
        let mut state =
            State::of_etcd(options, &self.etcd, store, &mut progress).map_err(|error| match error {
                kvorum_etcd::Error::Cancelled => StartError::Stopped,
                error => refusal(options, error),
            })?;
        let report = state.found(options, &self.configuration, self.members.clone(), 0);
        let report = report.map_err(|error| refusal(options, error))?;
        report.notes.iter().for_each(|note| tracing::warn!("{note}"));
        let (revision, keys) = (report.restored.revision, report.restored.keys);
        tracing::info!(
            revision,
            keys,
            "converted etcd's data in {:.1?}",
            started.elapsed()
        );
        Ok(())
    }

    fn choose(&mut self, choice: Choice) -> Result<(), StartError> {
        // Even after an error the choice may be on disk, and then the store must stay.
        self.standing.choice = choice;
        let stored = self.files.choose(&message::encode(self.ids().0, &self.standing));
        stored.map_err(|error| {
            unusable(
                self.options,
                format!("cannot write to {}: {error}", self.files.wal.display()),
            )
        })
    }
}

impl Drop for Adopter<'_> {
    fn drop(&mut self) {
        if self.has_store && self.standing.choice == Choice::None {
            // If this fails, the next conversion removes it.
            let _ = self.files.remove_store();
        }
    }
}

fn refusal(options: &ServeOptions, why: impl std::fmt::Display) -> StartError {
    unusable(
        options,
        format!("cannot take it over from etcd, whose files are unchanged: {why}"),
    )
}
