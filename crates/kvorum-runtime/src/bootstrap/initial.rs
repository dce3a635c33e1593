//! The identity of an initial member, which follows from its options.

use kvorum_node::peers::BootstrapRefusals;
use kvorum_options::MemberOptions;

use super::context::StartContext;
use crate::directory::identity::{Identity, configured_member_id, configured_token_hash};
use crate::directory::{incarnation, others};
use crate::ending::StartError;
use crate::peers::handshake::own_hello;
use crate::peers::refusals::{Ground, forbids};

/// What an initial member tells its callers before it begins.
pub(super) const ASKING: &str = "this member is new, and is asking its peers whether it has run before";

pub(super) fn identity(options: &MemberOptions) -> Result<Identity, StartError> {
    let token = &options.cluster_token;
    let mut initial_members: Vec<u64> = options
        .initial_members()
        .iter()
        .map(|initial_member| configured_member_id(options, token, &initial_member.name))
        .collect();
    initial_members.sort_unstable();
    Ok(Identity {
        member: configured_member_id(options, token, &options.name),
        name: options.name.clone(),
        token: token.clone(),
        token_hash: configured_token_hash(options, token, &initial_members),
        cluster_uuid: 0,
        incarnation: incarnation()?,
        initial_members,
        started: false,
    })
}

/// Detects data loss when an initial member starts with an empty directory. Asks the other initial members whether this
/// member has run before, and fails if so. This is for members that start as etcd or a replaced system does, and so may not wait.
pub(super) fn ask_peers(
    options: &MemberOptions,
    identity: &Identity,
    context: &mut StartContext<'_>,
) -> Result<(), StartError> {
    let peers = others(options);
    if peers.is_empty() {
        return Ok(());
    }
    // Members that start at once ask each other. This one has no log yet, so it has no objection that they must wait for.
    context.answer_peers(ASKING)?;

    let runtime = context.runtime;
    let hello = own_hello(identity, 0, &kvorum_model::MemberRecord::default());
    let asked = peers.into_iter().map(|address| {
        let (calls, hello) = (context.calls.clone(), hello.clone());
        runtime.spawn(async move { (calls.ask(&address, hello).await, address) })
    });
    let mut beginning = BootstrapRefusals::new(identity.initial_members.len());
    for answer in asked.collect::<Vec<_>>() {
        let Ok((answer, address)) = runtime.block_on(answer) else {
            continue;
        };
        match answer {
            Ok(_) => {}
            Err(status) if forbids(&mut beginning, &status, &address, identity.member) => {
                let advice = match Ground::against(identity.member, &status) == Ground::OtherFounders {
                    true => "; if this member was added to a running cluster, start it with --join",
                    false => "",
                };
                return Err(StartError::Refused(format!("{}{advice}", status.message())));
            }
            Err(status) => tracing::debug!(
                address,
                "peer does not accept this member yet: {}",
                status.message()
            ),
        }
    }
    Ok(())
}
