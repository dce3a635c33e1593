//! Converts a handshake rejection ([`kvorum_replica::peers::Rejection`]) to and from a gRPC status. The rejected member
//! uses the status to decide whether it must stop.
//!
//! The ground of a rejection travels as a code. The status code is not enough: a 403 from any HTTP server also becomes
//! `PermissionDenied`.

use kvorum_options::{Key, Spelling};
use kvorum_proto::REASON;
use kvorum_replica::peers::{BootstrapRefusals, Rejection, Responder, Verdict};
use kvorum_replica::start::Denial;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Metadata key for the rejecting member's cluster UUID. Send it only on a cluster mismatch: receivers
/// read any rejection with this key as a mismatch.
const CLUSTER_UUID: &str = "kvorum-cluster-uuid-bin";
/// Metadata key for the ID of the rejecting member.
const MEMBER_ID: &str = "kvorum-member-id-bin";
/// The code of a [`postponement`].
const UNCONFIRMED: &str = "unconfirmed";

/// The part of a rejection on which the rejected member acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ground {
    Removed(u64),
    LostData(u64),
    Doubled(u64),
    OtherFounders,
    OtherHistory,
    Other,
}

impl Ground {
    fn of(rejection: &Rejection) -> Ground {
        match *rejection {
            Rejection::Removed(member) => Ground::Removed(member),
            Rejection::LostData { member, .. } => Ground::LostData(member),
            Rejection::Doubled { member, .. } => Ground::Doubled(member),
            Rejection::OtherFounders => Ground::OtherFounders,
            Rejection::OtherHistory(_) => Ground::OtherHistory,
            _ => Ground::Other,
        }
    }

    fn code(self) -> String {
        match self {
            Ground::Removed(member) => format!("removed-{member:x}"),
            Ground::LostData(member) => format!("lost-data-{member:x}"),
            Ground::Doubled(member) => format!("doubled-{member:x}"),
            Ground::OtherFounders => "other-founders".to_owned(),
            Ground::OtherHistory => "other-history".to_owned(),
            Ground::Other => "rejected".to_owned(),
        }
    }

    /// What a refusal says about the member `own`. One that is about another member counts as [`Ground::Other`].
    pub fn against(own: u64, refusal: &Status) -> Ground {
        let Some(sent) = refusal.metadata().get(REASON) else {
            return Ground::Other;
        };
        [
            Ground::Removed(own),
            Ground::LostData(own),
            Ground::Doubled(own),
            Ground::OtherFounders,
            Ground::OtherHistory,
        ]
        .into_iter()
        .find(|ground| *sent == ground.code())
        .unwrap_or(Ground::Other)
    }
}

/// The text of a rejection, and which settings the rejected member must change.
fn with_advice(rejection: &Rejection, spelling: &Spelling) -> String {
    match rejection {
        Rejection::OtherFounders => format!(
            "{rejection}; check {} and {}",
            spelling.flag(Key::ClusterToken),
            spelling.flag(Key::InitialCluster)
        ),
        Rejection::Removed(_) => format!(
            "{rejection}; start it with {} and another, empty directory as a new member",
            spelling.flag(Key::Join)
        ),
        _ => rejection.to_string(),
    }
}

/// The text of a refusal for the operator of the member `own`. Its sender cannot know how that member spells its settings.
pub fn explain(refusal: &Status, own: u64, spelling: &Spelling) -> String {
    match Ground::against(own, refusal) {
        Ground::OtherFounders => with_advice(&Rejection::OtherFounders, spelling),
        Ground::Removed(member) => with_advice(&Rejection::Removed(member), spelling),
        _ => refusal.message().to_owned(),
    }
}

/// Encodes a rejection as a gRPC status. `own` is this member's ID.
pub(crate) fn refusal(rejection: &Rejection, own: u64) -> Status {
    let ground = Ground::of(rejection);
    let text = with_advice(rejection, &Spelling::Kvorum);
    let mut refusal = match rejection {
        Rejection::Removed(_) => Status::permission_denied(text),
        Rejection::NotAwaited { .. } => Status::not_found(text),
        _ => Status::failed_precondition(text),
    };

    let metadata = refusal.metadata_mut();
    metadata.insert(REASON, ground.code().parse().expect("a code is ASCII"));
    if let Rejection::OtherCluster { own, .. } = rejection {
        metadata.insert_bin(CLUSTER_UUID, MetadataValue::from_bytes(&own.to_be_bytes()));
    }
    metadata.insert_bin(MEMBER_ID, MetadataValue::from_bytes(&own.to_be_bytes()));
    refusal
}

/// The refusal of a joiner that a leader may still admit.
pub(crate) fn postponement(text: String) -> Status {
    let mut refusal = Status::unavailable(text);
    refusal
        .metadata_mut()
        .insert(REASON, MetadataValue::from_static(UNCONFIRMED));
    refusal
}

/// What a refusal tells a joiner about its next attempt.
pub fn denial(refusal: &Status) -> Option<Denial> {
    let reason = refusal.metadata().get(REASON)?;
    match refusal.code() {
        _ if reason == UNCONFIRMED => Some(Denial::UntilConfirmed),
        Code::FailedPrecondition | Code::PermissionDenied => Some(Denial::Final),
        _ => None,
    }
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
pub fn parse_refusal(refusal: &Status, address: &str, own: u64) -> Option<(Responder, Verdict)> {
    Some((responder(refusal, address), verdict(refusal, own)?))
}

fn verdict(refusal: &Status, own: u64) -> Option<Verdict> {
    match (Ground::against(own, refusal), number(refusal, CLUSTER_UUID)) {
        (Ground::Removed(_), _) => Some(Verdict::Removed),
        (_, Some(uuid)) => Some(Verdict::OtherCluster(u128::from_be_bytes(uuid))),
        (Ground::OtherFounders, None) => Some(Verdict::OtherCluster(0)),
        (Ground::OtherHistory, None) => Some(Verdict::OtherHistory),
        (Ground::LostData(_) | Ground::Doubled(_) | Ground::Other, None) => None,
    }
}

/// Records a rejection from `address`. Returns `true` if the rejections so far forbid this member (ID `own`) to
/// bootstrap a cluster.
pub fn forbids(beginning: &mut BootstrapRefusals, refusal: &Status, address: &str, own: u64) -> bool {
    if !matches!(refusal.code(), Code::FailedPrecondition | Code::PermissionDenied) {
        return false;
    }
    let ground = Ground::against(own, refusal);
    let knows_it = matches!(ground, Ground::Removed(_) | Ground::LostData(_));
    // A cluster mismatch normally prevents the bootstrap only if a majority reports it. With two initial members, one
    // report is enough, because this member cannot form a majority without its only peer.
    let is_of_another_cluster = beginning.founders() == 2 && ground == Ground::OtherFounders;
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
    }

    #[test]
    fn a_reworded_rejection_means_the_same() {
        for rejection in [
            Rejection::Removed(OWN),
            lost_data(OWN),
            Rejection::OtherFounders,
            Rejection::OtherHistory("a".to_owned()),
        ] {
            let (ground, sent) = (Ground::of(&rejection), refusal(&rejection, 7));
            let only_code = Status::with_metadata(sent.code(), "new words", sent.metadata().clone());
            assert_eq!(Ground::against(OWN, &only_code), ground);
        }
    }

    #[test]
    fn the_advice_of_a_refusal_names_the_flags_of_the_refused_member() {
        for (rejection, of_kvorum, of_etcd) in [
            (
                Rejection::Removed(OWN),
                "with --join and",
                "with --initial-cluster-state=existing and",
            ),
            (
                Rejection::OtherFounders,
                "check --cluster-token",
                "check --initial-cluster-token",
            ),
        ] {
            let sent = refusal(&rejection, 7);
            assert!(sent.message().contains(of_kvorum), "{sent}");
            assert_eq!(explain(&sent, OWN, &Spelling::Kvorum), sent.message());
            assert!(explain(&sent, OWN, &Spelling::Etcd).contains(of_etcd));
        }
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
