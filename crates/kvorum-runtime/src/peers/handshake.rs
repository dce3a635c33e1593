//! Conversion of [`kvorum_replica::peers::Hello`], the handshake of members, to and from its protobuf message.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_datadir::identity::Identity;
use kvorum_model::MemberRecord;
use kvorum_proto::kvorum::v1 as wire;
use kvorum_replica::peers::{Hello, PROTOCOL};
use tonic::Status;

/// Builds this member's Hello, with the addresses from `record`. `boot` is the random ID of this process; peers use it
/// to detect two processes that run as the same member. Pass 0 if the connection will carry no Raft messages.
pub fn own_hello(identity: &Identity, boot: u64, record: &MemberRecord) -> Hello {
    Hello {
        version: PROTOCOL,
        cluster_uuid: identity.cluster_uuid,
        token_hash: identity.token_hash,
        member: identity.member,
        to: 0,
        incarnation: identity.incarnation,
        boot,
        feature_level: record.feature_level,
        name: identity.name.clone(),
        addresses: record.peer_addresses.clone(),
        others: BTreeMap::new(),
    }
}

pub fn encode(hello: Hello) -> wire::Hello {
    wire::Hello {
        version: hello.version,
        cluster_uuid: bytes_of(hello.cluster_uuid),
        token_hash: bytes_of(hello.token_hash),
        member_id: hello.member,
        to_member_id: hello.to,
        incarnation: bytes_of(hello.incarnation),
        boot: hello.boot,
        feature_level: hello.feature_level,
        name: hello.name,
        peer_addresses: hello.addresses,
        others: hello.others.into_iter().map(whereabouts).collect(),
    }
}

fn whereabouts((member_id, peer_addresses): (u64, Vec<String>)) -> wire::Whereabouts {
    wire::Whereabouts {
        member_id,
        peer_addresses,
    }
}

/// # Errors
/// `InvalidArgument` if the Hello is missing or malformed.
pub(crate) fn decode(hello: Option<wire::Hello>) -> Result<Hello, Status> {
    let hello = hello.ok_or_else(|| Status::invalid_argument("the request does not start with a Hello"))?;
    Ok(Hello {
        version: hello.version,
        cluster_uuid: number(&hello.cluster_uuid)?,
        token_hash: number(&hello.token_hash)?,
        member: hello.member_id,
        to: hello.to_member_id,
        incarnation: number(&hello.incarnation)?,
        boot: hello.boot,
        feature_level: hello.feature_level,
        name: hello.name,
        addresses: hello.peer_addresses,
        others: (hello.others.into_iter())
            .map(|other| (other.member_id, other.peer_addresses))
            .collect(),
    })
}

/// Encodes `number` as 16 big-endian bytes. 0 is encoded as no bytes.
pub(super) fn bytes_of(number: u128) -> Bytes {
    match number {
        0 => Bytes::new(),
        number => Bytes::copy_from_slice(&number.to_be_bytes()),
    }
}

pub(super) fn number(bytes: &[u8]) -> Result<u128, Status> {
    match bytes {
        [] => Ok(0),
        _ => {
            let bytes = bytes
                .try_into()
                .map_err(|_| Status::invalid_argument("malformed Hello: an ID or hash is not 16 bytes"))?;
            Ok(u128::from_be_bytes(bytes))
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_survives_its_way() {
        let hello = Hello {
            version: 1,
            cluster_uuid: 2,
            token_hash: u128::MAX,
            member: 4,
            to: 5,
            incarnation: 6,
            boot: 7,
            feature_level: 8,
            name: "m".to_owned(),
            addresses: vec!["h:1".to_owned()],
            others: [(3, vec!["i:1".to_owned()])].into(),
        };
        for hello in [hello, Hello::default()] {
            assert_eq!(decode(Some(encode(hello.clone()))).unwrap(), hello);
        }
        let malformed = wire::Hello {
            token_hash: vec![9; 3].into(),
            ..wire::Hello::default()
        };
        let refusal = decode(Some(malformed)).unwrap_err();
        assert!(refusal.message().contains("malformed"), "{refusal}");
    }
}
