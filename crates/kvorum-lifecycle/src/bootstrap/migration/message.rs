//! The messages that a member sends and stores while it takes over etcd's directory.

use std::collections::BTreeSet;

use kvorum_proto::kvorum::v1::{Adoption, AdoptionRank};
use kvorum_raft::Configuration;
use kvorum_replica::migration::{Choice, Evidence, Keys, Rank, Span, Standing};
use prost::Message;

pub(super) fn encode(cluster_id: u64, standing: &Standing) -> Adoption {
    let rank = |rank: Rank| AdoptionRank {
        term: rank.term,
        index: rank.index,
        member_id: rank.member,
    };
    let (candidate, is_founder) = match standing.choice {
        Choice::Supports(candidate) => (Some(rank(candidate)), false),
        Choice::Founder(founder) => (Some(rank(founder)), true),
        _ => (None, false),
    };
    Adoption {
        cluster_id,
        rank: Some(rank(standing.rank)),
        is_voter: standing.is_voter,
        candidate,
        is_founder,
    }
}

pub(super) fn decode(adoption: &Adoption) -> Standing {
    let rank = |rank: AdoptionRank| Rank::new(rank.term, rank.index, rank.member_id);
    let choice = match adoption.candidate.map(rank) {
        Some(founder) if adoption.is_founder => Choice::Founder(founder),
        Some(candidate) => Choice::Supports(candidate),
        None => Choice::None,
    };
    Standing::new(rank(adoption.rank.unwrap_or_default()), adoption.is_voter, choice)
}

/// What a member keeps of etcd's files until it has the cluster's state. It is stored beside its choice.
#[derive(Clone, Message)]
pub(super) struct Heritage {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    /// Its peer addresses in etcd's list. If there are none, the flags apply.
    #[prost(string, repeated, tag = "2")]
    pub(super) addresses: Vec<String>,
}

/// A member's [`Evidence`] beyond its standing. It is attached to its introductions.
#[derive(Clone, Message)]
pub(super) struct Report {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(string, repeated, tag = "2")]
    pub(super) addresses: Vec<String>,
    /// The size of the records in its database.
    #[prost(uint64, tag = "3")]
    pub(super) data_bytes: u64,
    #[prost(uint64, repeated, tag = "4")]
    committed_voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    latest_voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "6")]
    corrupt: Vec<u64>,
    #[prost(bool, tag = "7")]
    is_chosen: bool,
    #[prost(bool, tag = "8")]
    is_damaged: bool,
    #[prost(uint64, tag = "9")]
    applied: u64,
    /// Missing until it has read its database.
    #[prost(message, optional, tag = "10")]
    span: Option<Revisions>,
    #[prost(message, repeated, tag = "11")]
    hashes: Vec<Revisions>,
    /// The spans of the members that it knows. The receiver hashes what it shares with each.
    #[prost(message, repeated, tag = "12")]
    spans: Vec<Revisions>,
}

/// A [`Span`], and its hash where one is needed.
#[derive(Clone, Message)]
struct Revisions {
    #[prost(int64, tag = "1")]
    compacted: i64,
    #[prost(int64, tag = "2")]
    revision: i64,
    #[prost(fixed64, tag = "3")]
    hash: u64,
}

impl Revisions {
    fn of(span: &Span, hash: u64) -> Revisions {
        Revisions {
            compacted: span.compacted,
            revision: span.revision,
            hash,
        }
    }

    fn span(&self) -> Span {
        Span::new(self.compacted, self.revision)
    }
}

impl Report {
    pub(super) fn of(own: &Evidence, spans: &BTreeSet<Span>) -> Report {
        let mut report = Report {
            committed_voters: own.committed.voters.iter().copied().collect(),
            latest_voters: own.latest.voters.iter().copied().collect(),
            corrupt: own.corrupt.iter().copied().collect(),
            is_chosen: own.is_chosen,
            is_damaged: own.keys == Keys::Damaged,
            spans: spans.iter().map(|span| Revisions::of(span, 0)).collect(),
            ..Report::default()
        };
        if let Keys::Read {
            applied,
            span,
            hashes,
        } = &own.keys
        {
            report.applied = *applied;
            report.span = Some(Revisions::of(span, 0));
            report.hashes = hashes
                .iter()
                .map(|(span, hash)| Revisions::of(span, *hash))
                .collect();
        }
        report
    }

    /// Fills in the evidence of the sender.
    pub(super) fn complete(&self, sender: &mut Evidence) {
        sender.committed = Configuration::of_voters(self.committed_voters.iter().copied());
        sender.latest = Configuration::of_voters(self.latest_voters.iter().copied());
        sender.corrupt = self.corrupt.iter().copied().collect();
        sender.is_chosen = self.is_chosen;
        sender.keys = match &self.span {
            Some(span) => Keys::Read {
                applied: self.applied,
                span: span.span(),
                hashes: self
                    .hashes
                    .iter()
                    .map(|hashed| (hashed.span(), hashed.hash))
                    .collect(),
            },
            None if self.is_damaged => Keys::Damaged,
            None => Keys::Unread,
        };
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        self.spans.iter().map(Revisions::span)
    }
}
