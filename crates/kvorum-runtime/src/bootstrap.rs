//! Every way in which a member gets its data. All of them keep seven rules:
//!
//! 1. **What may be the only copy is never deleted or overwritten.** Data is spare only once a majority of the same cluster and
//!    history has all that it committed. Otherwise it is set aside, once, and `doctor` names it.
//! 2. **Empty is not data.** A directory that never received its state is no source, and a member does not serve beside a store
//!    that it has overlooked. etcd refuses each directory that a member with its flags uses. A waiting member looks at its disk again.
//! 3. **Compare before trust.** The members of etcd compare their keys before the fence, and members of kvorum compare their
//!    histories at the first contact ([`kvorum_node::history`]).
//! 4. **Check everything before the point of no return.** Where etcd would start, kvorum starts. Each refusal comes before the fence.
//! 5. **Numbers do not go back.** No swap or forcing lowers the term, and a restore from a backup goes on above an earlier one.
//! 6. **Data that is taken over means what it meant in etcd.**
//! 7. **A copy never harms its original.** People copy disks for staging and drills, with all IDs and addresses on them. A cluster
//!    that is made from a copy must not stop or demote the running original, nor take over its backup unnoticed.
//!
//! A start gathers the [`evidence`], and chooses the [`origin`] of its data without IO. It is [`waiting`] until there is one. Then it
//! starts the member on the resulting directory, and keeps clients away until the member may serve.

pub(crate) mod adoption;
mod context;
pub(crate) mod discovery;
mod evidence;
pub(crate) mod force;
mod initial;
mod join_failures;
mod names;
mod origin;
pub(crate) mod peer_port;
pub mod restore;
mod running_cluster;
mod self_join;
mod site_advice;
mod standby;
mod waiting;

use std::path::Path;

use kvorum_api::audit::Audit;
use kvorum_node::discovery::Content;
use kvorum_options::MemberOptions;
use kvorum_wal::RealDisk;

pub(crate) use self::context::StartContext;
use self::discovery::Discovery;
use self::waiting::{Lobby, Report, Waiting};
use crate::directory::fence::fence;
use crate::directory::identity::Identity;
use crate::directory::{Directory, is_initialized, others};
use crate::ending::{End, ServeError, StartError};
use crate::listeners::ClientListener;
use crate::member::{Member, PeerSetup, Recovered};
use crate::participant::Participant;
use crate::succession::journal::recovery_of;
use crate::threads::standby::{has_copy, has_source};

/// One start of a member.
pub(crate) struct Bootstrap<'a> {
    pub(crate) options: &'a mut MemberOptions,
    pub(crate) discovery: Option<&'a Discovery>,
    pub(crate) audit: &'a Audit,
    pub(crate) context: StartContext<'a>,
    pub(crate) report: Report<'a>,
}

/// A running member, and the sockets on which it may serve clients.
pub(crate) struct Started {
    pub(crate) member: Member,
    /// Empty if the member has ended or was asked to stop meanwhile.
    pub(crate) clients: Vec<ClientListener>,
}

/// Like [`is_initialized`], but also true for a directory of etcd, which a member with etcd's flags takes over.
pub fn has_data(dir: &Path) -> bool {
    is_initialized(dir) || dir.join("member/snap/db").exists() || dir.join(adoption::BACKUP).exists()
}

/// Whether the directory has the files of etcd, or a takeover that has not got the state of its cluster yet.
fn is_of_etcd(options: &MemberOptions) -> bool {
    // A member stores the UUID when it has the state of its cluster.
    let identity = Identity::load(&RealDisk, &options.data_dir);
    let lacks_state = matches!(identity, Ok(None | Some(Identity { cluster_uuid: 0, .. })));
    adoption::has_files_of_etcd(options) || (lacks_state && adoption::outcome(options).is_some())
}

impl Bootstrap<'_> {
    /// Some origins wait for other members without a time limit.
    ///
    /// # Errors
    /// The member cannot start, or is asked to stop first.
    pub(crate) fn run(mut self) -> Result<Started, ServeError> {
        match self.options.force_new_cluster {
            Some(true) => force::run(self.options, &mut self.context)?,
            Some(false) => force::rearm(self.options),
            None => {}
        }
        let participant = Participant::new(self.options, self.context.calls.clone(), self.audit.clone());
        let mut waiting = Waiting::new(self.options, self.discovery, participant.clone(), &self.context)?;
        let (recovered, is_adopted) = loop {
            let is_adopted = is_of_etcd(self.options);
            if is_adopted {
                adoption::run(self.options, &mut self.context)?;
            } else if !waiting.obtain_identity(self.options, &mut self.context, self.report)? {
                continue;
            }
            let directory = self.open_directory()?;
            match Recovered::open(self.options, directory) {
                Ok(recovered) => break (recovered, is_adopted),
                Err(failure) if failure.is_log_damaged && self.options.may_wait() => {
                    waiting.note_damage(&failure.error)
                }
                Err(failure) => return Err(failure.error.into()),
            }
        };
        let member = self.start_member(recovered, participant)?;
        let lobby = waiting.finish(&member, &self.context);
        let clients = match self.wait_until_fit(&member, is_adopted, lobby) {
            Ok(()) => self.context.into_client_sockets(self.options)?,
            Err(End::Removed) => {
                member.stop();
                return Err(ServeError::Removed);
            }
            Err(End::Stranger(why)) => {
                member.stop();
                return Err(StartError::directory(self.options, why).into());
            }
            // The caller finds the reason, and ends the member.
            Err(_) => Vec::new(),
        };
        Ok(Started { member, clients })
    }

    fn open_directory(&mut self) -> Result<Directory, StartError> {
        let directory = Directory::open(self.options)?;
        let identity = &directory.identity;
        if identity.started {
            // Also if this start fails: the operator may try etcd next.
            fence(self.options);
        } else if !identity.initial_members.is_empty() && !self.options.may_wait() {
            initial::ask_peers(self.options, identity, &mut self.context)?;
        }
        Ok(directory)
    }

    fn start_member(&mut self, recovered: Recovered, participant: Participant) -> Result<Member, ServeError> {
        let context = &mut self.context;
        let service = participant.clone();
        let peers = PeerSetup {
            calls: context.calls.clone(),
            sockets: context.take_peer_sockets(),
            adoption: adoption::outcome(self.options),
            wanted: self.discovery.map(|discovery| discovery.wanted().into()),
            add_services: Box::new(move |routes| service.add_to(routes)),
        };
        let member = Member::start(self.options, context.runtime, recovered, peers, self.audit)?;
        context
            .runtime
            .spawn(participant.watch(member.handle.clone(), context.restart.clone()));
        // A new member has the directory of its log only now.
        fence(self.options);
        Ok(member)
    }

    /// Waits until the member may serve clients. Fails if it ends or is stopped first.
    fn wait_until_fit(&mut self, member: &Member, is_adopted: bool, lobby: Option<Lobby>) -> Result<(), End> {
        let StartContext { runtime, stopped, .. } = self.context;
        if is_adopted && !self.options.shares_peer_port() {
            // etcd's clients would cancel their watches at a member that answers as a learner, or without a leader.
            self.context.close_client_ports();
            runtime.block_on(member.wait_for_data(stopped))?;
        }
        if !Content::of(&member.handle.status()).has_state && recovery_of(&self.options.data_dir).is_some() {
            // This member votes before it has any data, and would answer local reads from an empty store.
            match &lobby {
                Some(lobby) => lobby.wait_for(
                    "a recovery is unfinished: this member has not received the recovered data yet; start the other members, or if \
                     none has that data, run `kvorum recover` again",
                    self.report,
                ),
                None => self.context.close_client_ports(),
            }
            runtime.block_on(member.wait_for_data(stopped))?;
        }
        let others = self
            .discovery
            .map_or_else(|| others(self.options), Discovery::others);
        runtime.block_on(member.look_for_rivals(others, stopped))?;
        if let Some((discovery, lobby)) = self.discovery.zip(lobby.as_ref()) {
            runtime.block_on(discovery.formed(
                lobby,
                self.context.calls.clone(),
                member,
                stopped,
                self.report,
            ))?;
        }
        // With one port for both, a member that has joined can get its data only while it serves.
        let can_wait = !self.options.shares_peer_port() || member.is_sole_voter();
        if has_source(self.options, &member.handle) && can_wait && !has_copy(&member.handle) {
            match &lobby {
                Some(lobby) => lobby.wait_for(
                    "this standby has not received its first copy; see its log",
                    self.report,
                ),
                None => self.context.close_client_ports(),
            }
            runtime.block_on(member.wait_for_copy(self.options, stopped))?;
        }
        drop(lobby);
        if self.options.serve_when_voter && !member.is_voter() {
            self.context.close_client_ports();
            runtime.block_on(member.wait_for_vote(stopped))?;
        }
        Ok(())
    }
}
