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
//! A start gathers the [`evidence`], chooses the [`origin`] without IO, and acts. Then it starts the member on the resulting
//! directory, and keeps clients away until the member may serve.

pub(crate) mod adoption;
mod announced;
mod context;
pub(crate) mod discovery;
pub(crate) mod evidence;
pub(crate) mod force;
mod initial;
mod join_failures;
mod names;
mod origin;
mod peer_port;
pub mod restore;
mod running_cluster;
mod self_join;
mod site_advice;
mod standby;

use kvorum_api::audit::Audit;
use kvorum_node::shell::word;
use kvorum_options::MemberOptions;

pub(crate) use self::context::StartContext;
use self::discovery::{Discovery, Lobby, Report};
use self::origin::{Caller, Origin, Refusal, Step, Wish};
use self::self_join::JoinEndpoint;
use crate::directory::fence::fence;
use crate::directory::placement::{refuse_nested_cluster, refuse_unfinished_restore};
use crate::directory::{Directory, incarnation, others, refuse_any_content};
use crate::ending::{End, ServeError, StartError};
use crate::listeners::ClientListener;
use crate::member::{Member, PeerSetup};
use crate::threads::standby::has_copy;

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

/// A directory with an identity.
struct Obtained {
    directory: Directory,
    /// Goes on telling clients why the member waits.
    lobby: Option<Lobby>,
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
        let origin = self.choose()?;
        let Obtained { directory, lobby } = self.act(&origin)?;
        let member = self.start_member(directory)?;
        let clients = match self.wait_until_fit(&member, &origin, lobby) {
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

    fn choose(&mut self) -> Result<Origin, StartError> {
        let gather = |options: &MemberOptions| evidence::gather(options, self.discovery.is_some());
        let mut evidence = gather(self.options);
        loop {
            match origin::choose(&evidence) {
                Step::Take(origin) => return Ok(origin),
                Step::Refuse(refusal) => return Err(refused(self.options, refusal)),
                Step::LearnNames => {
                    self.options.initial_cluster = names::learn(self.options, &mut self.context)?;
                    evidence.lacks_names = false;
                }
                Step::AskSource => evidence.source = Some(standby::ask_source(self.options, &self.context)?),
                Step::Listen => {
                    if evidence.wish == Wish::Standby {
                        // The copy comes next, and may take long.
                        self.context.close_client_ports();
                    }
                    evidence.calling = running_cluster::listen(self.options, &mut self.context)?;
                }
            }
            // A disk may have been mounted during the wait.
            evidence.on_disk = gather(self.options).on_disk;
        }
    }

    fn act(&mut self, origin: &Origin) -> Result<Obtained, StartError> {
        let options = &mut *self.options;
        let context = &mut self.context;
        let mut lobby = None;
        let directory = match origin {
            Origin::Own => Directory::open(options)?,
            Origin::Etcd => {
                adoption::run(options, context)?;
                Directory::open(options)?
            }
            Origin::Lobby => {
                let discovery = self
                    .discovery
                    .expect("only a member with --discover enters the lobby");
                lobby = Some(discovery.enter(options, context, self.report)?);
                Directory::open(options)?
            }
            Origin::Standby => {
                standby::copy_source(options, context)?;
                Directory::open(options)?
            }
            Origin::Announced => Directory::create(options, |_| {
                announced::join(options, &context.calls, context.runtime.handle())
            })?,
            Origin::Admission(caller) => seek_admission(options, context, caller.clone())?,
            Origin::Initial => {
                refuse_unfinished_restore(&options.data_dir)
                    .and_then(|()| refuse_nested_cluster(&options.data_dir))
                    .map_err(|why| StartError::directory(options, why))?;
                Directory::create(options, |_| initial::identity(options))?
            }
        };
        Ok(Obtained { directory, lobby })
    }

    fn start_member(&mut self, directory: Directory) -> Result<Member, ServeError> {
        let context = &mut self.context;
        let identity = &directory.identity;
        if identity.started {
            // Also if this start fails: the operator may try etcd next.
            fence(self.options);
        } else if !identity.initial_members.is_empty() {
            initial::ask_peers(self.options, identity, context)?;
        }
        let peers = PeerSetup {
            calls: context.calls.clone(),
            sockets: context.take_peer_sockets(),
            adoption: adoption::outcome(self.options),
            wanted: self.discovery.map(|discovery| discovery.wanted().into()),
        };
        let member = Member::start(self.options, context.runtime, directory, peers, self.audit)?;
        // A new member has the directory of its log only now.
        fence(self.options);
        Ok(member)
    }

    /// Waits until the member may serve clients. Fails if it ends or is stopped first.
    fn wait_until_fit(&mut self, member: &Member, origin: &Origin, lobby: Option<Lobby>) -> Result<(), End> {
        let StartContext { runtime, stopped, .. } = self.context;
        if *origin == Origin::Etcd && !self.options.shares_peer_port() {
            // etcd's clients would cancel their watches at a member that answers as a learner, or without a leader.
            self.context.close_client_ports();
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
        if self.options.standby.is_on() && can_wait && !has_copy(&member.handle) {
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

fn seek_admission(
    options: &MemberOptions,
    context: &StartContext<'_>,
    caller: Option<Caller>,
) -> Result<Directory, StartError> {
    if let Some(caller) = &caller {
        tracing::warn!(
            "member {} of a running cluster expects this member at {}, but the data directory is empty: \
             this member lost its data; rejoining that cluster instead of starting a new one",
            caller.name,
            options.peer_address()
        );
    }
    let endpoints = JoinEndpoint::all(options, caller.map_or(Vec::new(), |caller| caller.addresses));
    Directory::create(options, |claim| {
        let joined = self_join::join(
            options,
            &context.calls,
            incarnation()?,
            &endpoints,
            context.stopped,
        );
        context.runtime.block_on(async {
            tokio::select! {
                identity = joined => identity,
                replaced = claim.anchors.replaced() => Err(StartError::directory(options, replaced.to_string())),
            }
        })
    })
}

fn refused(options: &MemberOptions, refusal: Refusal) -> StartError {
    match refusal {
        Refusal::NoWish => {
            let why = "it is empty, and this member is not configured to start a cluster (--bootstrap, \
                       SERVICE_RAFT_LEADER=true) or to join one (--join-through, SERVICE_RAFT_JOIN_ADDR)";
            refuse_any_content(options)
                .err()
                .unwrap_or_else(|| StartError::directory(options, why.to_owned()))
        }
        Refusal::StandbyOfSeveral => StartError::other(
            "a standby of etcd begins with one member; remove --initial-cluster, and add the others with `kvorum member add`",
        ),
        Refusal::StandbyWithOnePort => StartError::other(
            "a standby that begins with several members needs a port for peers; give --listen-peer another one than --listen-client",
        ),
        Refusal::StandbyWithStoreElsewhere => StartError::other(
            "a standby of etcd begins with its store in --data-dir; remove --store-dir, and move the store after the first start",
        ),
        Refusal::StandbyExists(caller) => StartError::Other(format!(
            "cannot begin a new standby: {} is empty, but member {} of a running cluster expects this member; mount its disk, or \
             run `kvorum member replace {}` and start it as that command says",
            options.data_dir.display(),
            caller.name,
            word(&options.name)
        )),
    }
}
