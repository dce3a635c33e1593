//! Converts a handshake rejection ([`kvorum_node::peers::Rejection`]) to and from a gRPC status. The rejected member
//! uses the status to decide whether it must stop.
//!
//! The message text is part of the peer protocol: earlier kvorum versions send no metadata, so their rejections are
//! recognized by the text. The status code is not enough: a 403 from any HTTP server also becomes `PermissionDenied`.

use kvorum_node::peers::{BootstrapRefusals, OTHER_CLUSTER, OTHER_HISTORY, Rejection, Responder, Verdict};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Metadata key for the rejecting member's cluster UUID. Send it only on a cluster mismatch: receivers, including
/// earlier versions, read any rejection with this key as a mismatch.
const CLUSTER_UUID: &str = "kvorum-cluster-uuid-bin";
/// Metadata key for the ID of the rejecting member.
const MEMBER_ID: &str = "kvorum-member-id-bin";

/// Encodes a rejection as a gRPC status. `own` is this member's ID.
pub(crate) fn refusal(rejection: &Rejection, own: u64) -> Status {
    let text = rejection.to_string();
    let mut refusal = match rejection {
        Rejection::Removed(_) => Status::permission_denied(text),
        Rejection::NotAwaited { .. } => Status::not_found(text),
        _ => Status::failed_precondition(text),
    };
    let metadata = refusal.metadata_mut();
    if let Rejection::OtherCluster { own, .. } = rejection {
        metadata.insert_bin(CLUSTER_UUID, MetadataValue::from_bytes(&own.to_be_bytes()));
    }
    metadata.insert_bin(MEMBER_ID, MetadataValue::from_bytes(&own.to_be_bytes()));
    refusal
}

fn number<const BYTES: usize>(refusal: &Status, name: &str) -> Option<[u8; BYTES]> {
    let bytes = refusal.metadata().get_bin(name)?.to_bytes().ok()?;
    bytes[..].try_into().ok()
}

fn responder(refusal: &Status, address: &str) -> Responder {
    match number(refusal, MEMBER_ID).map(u64::from_be_bytes) {
        Some(id) => Responder::Member(id),
        None => Responder::Address(address.to_owned()),
    }
}

/// Parses a rejection from `address`. Returns the sender and its verdict if the rejection states that this member
/// (ID `own`) was removed, belongs to another cluster, or has a conflicting log. Otherwise returns `None`.
pub(crate) fn parse_refusal(refusal: &Status, address: &str, own: u64) -> Option<(Responder, Verdict)> {
    Some((responder(refusal, address), verdict(refusal, own)?))
}

fn verdict(refusal: &Status, own: u64) -> Option<Verdict> {
    let begins = |text: &str| refusal.message().starts_with(text);
    if refusal.code() == Code::PermissionDenied && begins(&format!("member {own:016x} was removed")) {
        return Some(Verdict::Removed);
    }
    match number(refusal, CLUSTER_UUID).map(u128::from_be_bytes) {
        Some(uuid) => Some(Verdict::OtherCluster(uuid)),
        None if begins(OTHER_CLUSTER) => Some(Verdict::OtherCluster(0)),
        None if refusal.message().contains(OTHER_HISTORY) => Some(Verdict::OtherHistory),
        None => None,
    }
}

/// Records a rejection from `address`. Returns `true` if the rejections so far forbid this member (ID `own`) to
/// bootstrap a cluster.
pub(crate) fn forbids(beginning: &mut BootstrapRefusals, refusal: &Status, address: &str, own: u64) -> bool {
    if !matches!(refusal.code(), Code::FailedPrecondition | Code::PermissionDenied) {
        return false;
    }
    let knows_it = refusal.message().starts_with(&format!("member {own:016x} "));
    // A cluster mismatch normally prevents the bootstrap only if a majority reports it. With two initial members, one
    // report is enough, because this member cannot form a majority without its only peer.
    let is_of_another_cluster = beginning.founders() == 2 && refusal.message().starts_with(OTHER_CLUSTER);
    beginning.refused(responder(refusal, address), knows_it) || is_of_another_cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u64 = 0xa1;

    fn lost_data(member: u64) -> Rejection {
        let name = "a".to_owned();
        Rejection::LostData { member, name }
    }

    #[test]
    fn a_refusal_says_the_same_after_its_way() {
        for rejection in [
            Rejection::Removed(OWN),
            Rejection::Removed(OWN + 1),
            Rejection::OtherCluster { own: 8, theirs: 7 },
            Rejection::OtherFounders,
            Rejection::OtherHistory("a".to_owned()),
            lost_data(OWN),
        ] {
            let response = parse_refusal(&refusal(&rejection, 7), "h:1", OWN);
            let expected = rejection.verdict(OWN);
            assert_eq!(response, expected.map(|verdict| (Responder::Member(7), verdict)));
        }
        assert_eq!(Rejection::Removed(OWN).verdict(OWN), Some(Verdict::Removed));
        assert_eq!(
            Rejection::OtherFounders.verdict(OWN),
            Some(Verdict::OtherCluster(0))
        );
        // The status that tonic creates from an HTTP server's 403. It must not stop the member.
        let forbidden =
            Status::permission_denied("grpc-status header missing, mapped from HTTP status code 403");
        assert_eq!(parse_refusal(&forbidden, "h:1", OWN), None);
        let from_5153b51 = Status::permission_denied(
            "member 00000000000000a1 was removed from the cluster; start it anew with an empty directory as a new member",
        );
        let responder = Responder::Address("h:1".to_owned());
        assert_eq!(
            parse_refusal(&from_5153b51, "h:1", OWN),
            Some((responder, Verdict::Removed))
        );
    }

    #[test]
    fn peer_that_knows_an_initial_member_prevents_its_bootstrap() {
        let forbids = |refusal: &Status| forbids(&mut BootstrapRefusals::new(3), refusal, "h:1", OWN);
        for rejection in [
            lost_data(OWN),
            Rejection::Removed(OWN),
            lost_data(OWN + 1),
            Rejection::OtherFounders,
        ] {
            assert_eq!(
                forbids(&refusal(&rejection, 7)),
                rejection.knows(OWN),
                "{rejection}"
            );
        }
        assert!(!forbids(&Status::permission_denied(
            "mapped from HTTP status code 403"
        )));
    }
}
