//! Every way in which a member gets its data. All of them keep seven rules:
//!
//! 1. **What may be the only copy is never deleted or overwritten.** Data is spare only once a majority of the same cluster and
//!    history has all that it committed. Otherwise it is set aside, once, and `doctor` names it.
//! 2. **Empty is not data.** A directory that never received its state is no source, and a member does not serve beside a store
//!    that it has overlooked. etcd refuses each directory that a member with its flags uses. A waiting member looks at its disk again.
//! 3. **Compare before trust.** The members of etcd compare their keys before the fence, and members of kvorum compare their
//!    histories at the first contact ([`kvorum_replica::history`]).
//! 4. **Check everything before the point of no return.** Where etcd would start, kvorum starts. Each refusal comes before the fence.
//! 5. **Numbers do not go back.** No swap or forcing lowers the term, and a restore from a backup goes on above an earlier one.
//! 6. **Data that is taken over means what it meant in etcd.**
//! 7. **A copy never harms its original.** People copy disks for staging and drills, with all IDs and addresses on them. A cluster
//!    that is made from a copy must not stop or demote the running original, nor take over its backup unnoticed.
//!
//! A start gathers the [`evidence`], and [chooses](kvorum_replica::start) the origin of its data without IO. It is [`waiting`] until there is one. Then it
//! starts the member on the resulting directory, and keeps clients away until the member is [ready](readiness).

mod context;
pub(crate) mod discovery;
mod evidence;
pub(crate) mod force;
mod initial;
mod join_failures;
mod lobby;
pub(crate) mod migration;
mod names;
pub(crate) mod peer_port;
mod readiness;
pub mod restore;
mod self_join;
mod site_advice;
mod standby;
mod waiting;

use kvorum_api::audit::Audit;
use kvorum_datadir::fence::fence;
use kvorum_datadir::{StartError, others};
use kvorum_options::MemberOptions;
use kvorum_options::formation::Roster;
use kvorum_runtime::ending::{End, ServeError};
use kvorum_runtime::listeners::ClientListener;
use kvorum_runtime::member::replica_options::drawn;
use kvorum_runtime::member::{Member, PeerSetup};

pub(crate) use self::context::StartContext;
use self::discovery::Discovery;
use self::waiting::Waiting;
use crate::recovery::Participant;

/// A running member, and the sockets on which it may serve clients.
pub(crate) struct Started {
    pub(crate) member: Member,
    /// Empty if the member has ended or was asked to stop meanwhile.
    pub(crate) clients: Vec<ClientListener>,
}

/// Starts a member. Some origins wait for other members without a time limit.
///
/// # Errors
/// The member cannot start, or is asked to stop first.
pub(crate) fn run(
    options: &mut MemberOptions,
    roster: Option<Roster>,
    audit: &Audit,
    mut context: StartContext<'_>,
) -> Result<Started, ServeError> {
    if !options.start.delay.is_zero() {
        let delay = drawn(options.start.delay)?;
        tracing::info!("waiting {delay:?} before starting, as set by start-delay");
        context.pause(delay)?;
    }
    if options.etcd.force_new_cluster {
        force::run(options, &mut context)?;
    } else if options.etcd.identity.is_some() {
        force::rearm(options);
    }
    let discovery = roster.map(|roster| Discovery::new(options, roster, context.calls.clone()));
    let participant = Participant::new(options, context.calls.clone(), audit.clone());
    let data = Waiting::new(options, discovery.clone(), &participant, &mut context)?.run(options)?;

    let service = participant.clone();
    let peers = PeerSetup {
        calls: context.calls.clone(),
        sockets: context.take_peer_sockets(),
        adoption: migration::outcome(options),
        wanted: discovery
            .as_ref()
            .map(|discovery| discovery.wanted(&options.data_dir).into()),
        add_services: Box::new(move |routes| service.add_to(routes)),
    };
    let runtime = context.runtime;
    // A new member has the directory of its log only now.
    fence(options);
    let member = Member::start(options, runtime, data.recovered, peers, audit)?;

    // What the peers say from now on may still end the member, or send it back to waiting.
    runtime.spawn(participant.watch(member.handle.clone(), member.state(), context.restart.clone()));
    if let Some(inquiry) = data.open_inquiry.filter(|_| member.is_voter()) {
        runtime.spawn(inquiry.keep_asking(member.handle.clone(), context.restart.clone()));
    }
    let others = discovery
        .as_ref()
        .map_or_else(|| others(options), Discovery::others);
    if let Some((discovery, wanted)) = discovery.zip(member.wanted.clone()) {
        let removal = discovery.removal(member.handle.clone(), wanted, member.identity().cluster_uuid);
        let ending = member.ending.clone();
        runtime.spawn(async move {
            removal.await;
            ending.report(End::Removed);
        });
    }

    let clients = match readiness::wait(options, &member, data.is_adopted, others, &mut context) {
        Ok(()) => context.into_client_sockets(options)?,
        Err(End::Removed) => {
            member.stop();
            return Err(ServeError::Removed);
        }
        Err(End::Stranger(why)) => {
            member.stop();
            return Err(StartError::directory(options, why).into());
        }
        // The caller finds the reason, and ends the member.
        Err(_) => Vec::new(),
    };
    Ok(Started { member, clients })
}
