//! Conversion of a [`Witness`] to and from its protobuf message.

use kvorum_mvcc::TermMark;
use kvorum_proto::kvorum::v1::HistoryWitness;
use kvorum_proto::kvorum::v1::history_witness::Mark;
use kvorum_raft::{Configuration, LogId};
use kvorum_replica::history::{History, Membership, Witness};
use tonic::Status;

use crate::peers::handshake::{bytes_of, number};

pub(super) fn encode(witness: Witness) -> HistoryWitness {
    let History {
        uuid,
        applied,
        terms,
        marks,
        membership,
    } = witness.history;
    let mut configuration = Vec::new();
    membership.configuration.encode(&mut configuration);
    let mark = |TermMark { index, term, hash }| Mark { index, term, hash };
    let incarnations = membership.incarnations.into_iter();
    HistoryWitness {
        member_id: witness.member,
        incarnation: bytes_of(witness.incarnation),
        boot: witness.boot,
        name: witness.name,
        refused_boots: witness.refused_boots.into_iter().collect(),
        cluster_uuid: bytes_of(uuid),
        applied_index: applied.index,
        applied_term: applied.term,
        terms: terms.into_iter().collect(),
        marks: marks.into_iter().map(mark).collect(),
        configuration: configuration.into(),
        incarnations: incarnations.map(|(id, number)| (id, bytes_of(number))).collect(),
        forcings: membership.forcings.into_iter().collect(),
        copies: membership.copies.into_iter().collect(),
    }
}

/// # Errors
/// `InvalidArgument` if the message is malformed.
pub(super) fn decode(message: HistoryWitness) -> Result<Witness, Status> {
    let uuid = number(&message.cluster_uuid)?;
    if uuid == 0 {
        return Ok(Witness::default());
    }
    let configuration = Configuration::decode(&message.configuration)
        .map_err(|error| Status::invalid_argument(format!("malformed history: {error}")))?;
    let incarnations = message
        .incarnations
        .iter()
        .map(|(id, bytes)| Ok((*id, number(bytes)?)));
    let mark = |Mark { index, term, hash }| TermMark { index, term, hash };
    let history = History {
        uuid,
        applied: LogId {
            term: message.applied_term,
            index: message.applied_index,
        },
        terms: message.terms.into_iter().collect(),
        marks: message.marks.into_iter().map(mark).collect(),
        membership: Membership {
            configuration,
            incarnations: incarnations.collect::<Result<_, Status>>()?,
            forcings: message.forcings.into_iter().collect(),
            copies: message.copies.into_iter().collect(),
        },
    };
    Ok(Witness {
        member: message.member_id,
        incarnation: number(&message.incarnation)?,
        boot: message.boot,
        name: message.name,
        history,
        refused_boots: message.refused_boots.into_iter().collect(),
    })
}
