//! What the [decision](super::choose) of a start depends on: the options, the disk, and the answers of others.

use super::OnDisk;
use crate::discovery::PeerReport;

/// Versions below this feature level begin as an initial member without an answer from any peer.
const AWAITS_ALL_LEVEL: u32 = 11;

/// How the options want a member without data to get some.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wish {
    #[default]
    None,
    /// `--discover`, in whose list the member has this ordinal
    Discover(usize),
    /// `--join`
    Join,
    /// `--join-through`
    JoinThrough,
    /// `--standby-of`
    Standby,
    /// `--bootstrap`
    Found,
}

/// A member of a running cluster that expects this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub name: String,
    pub addresses: Vec<String>,
}

/// Who has called at the peer port. The options of a member that has lost its data need not list any peer, but the running members of
/// its cluster keep trying to connect to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum InboundPeer {
    /// The member has not listened.
    #[default]
    Unknown,
    Nobody,
    Member(Caller),
    /// The cluster of this caller has refused to admit the member, for this reason.
    Refusing(Caller, String),
}

/// Another member of `--initial-cluster`, or a [`Caller`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub answer: Answer,
    pub has_leader: bool,
    /// The feature level in the handshake of a peer that [accepts](Answer::Accepts) this member, or else 0.
    pub feature_level: u32,
    pub invitation: Option<Invitation>,
    /// `None` if the peer has not ruled on an invitation, for example because it is down.
    pub denial: Option<Denial>,
    /// Why there is no invitation, for the operator.
    pub refusal: String,
}

/// Whether a peer that gives no invitation may give one soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// It needs a leader to confirm that this initial member has never run.
    UntilConfirmed,
    Final,
}

impl Peer {
    /// An invitation that a member may follow without `--join`.
    pub fn firm_invitation(&self) -> Option<Invitation> {
        self.invitation
            .filter(|invitation| self.has_leader && invitation.is_for_own_address)
    }

    /// Whether its cluster works, and has waited for this initial member since the bootstrap.
    pub fn welcomes(&self) -> bool {
        self.has_leader && matches!(self.answer, Answer::Accepts(_))
    }

    /// Whether it runs as an initial member of a cluster whose bootstrap is decided. It has then seen an election, or an answer
    /// from all members, or an operator's permission.
    pub fn has_begun(&self) -> bool {
        match self.answer {
            Answer::Accepts(0) => self.feature_level >= AWAITS_ALL_LEVEL,
            answer => matches!(answer, Answer::Accepts(_)),
        }
    }

    pub fn knows_member(&self) -> bool {
        matches!(self.answer, Answer::Knows | Answer::Removed)
    }

    /// Whether it has data that a member which has never run cannot share.
    pub fn has_other_data(&self) -> bool {
        self.knows_member() || matches!(self.answer, Answer::HasData | Answer::OtherCluster)
    }
}

/// What a peer says about the identity that the member has, or would have as an initial member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Answer {
    #[default]
    Silent,
    /// The peer is starting, without data.
    Empty,
    /// The peer is starting, and has only data that was set aside.
    SetAside,
    /// The peer is starting, or waits, with data.
    HasData,
    /// The peer runs, and accepts the identity in the cluster with this UUID.
    Accepts(u128),
    /// The peer's cluster knows this member with another data directory.
    Knows,
    /// The peer's cluster has removed this member.
    Removed,
    /// The peer runs another cluster.
    OtherCluster,
}

/// The place that a cluster has made for a member of this name, at an operator's request or at the member's own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Invitation {
    pub member: u64,
    pub token_hash: u128,
    pub cluster_uuid: u128,
    /// A feature level that the cluster has reached, or 0 if that is unknown.
    pub feature_level: u32,
    /// Whether the cluster has this member's peer address for that place.
    pub is_for_own_address: bool,
}

/// What the location in `--backup-to` holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backup {
    /// The member has not looked.
    #[default]
    Unknown,
    /// The location is empty, or is not set.
    NotFound,
    /// The location cannot be read. With `--discover`, only an operator's force bootstraps then.
    Unreadable,
    /// The location answers that it should be asked again.
    Busy,
    /// The backup of the cluster with this UUID.
    Of(u128),
}

/// What a new standby finds at `--standby-of`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Primary {
    /// A kvorum that fills the standby through its log.
    Site,
    /// etcd, or a kvorum that can only be copied through etcd's API.
    Etcd,
}

/// All that the choice depends on.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    pub wish: Wish,
    /// False for a member that starts as etcd or a replaced system does. It looks for no evidence against a bootstrap.
    pub may_wait: bool,
    pub is_standby: bool,
    pub listens_before_founding: bool,
    /// The options list an initial member only by address, and no state has its name.
    pub lacks_names: bool,
    pub has_other_initial_members: bool,
    pub shares_peer_port: bool,
    pub has_store_elsewhere: bool,

    pub on_disk: OnDisk,
    /// Whether a restore has made the directory, as a cluster of one.
    pub is_restored_alone: bool,
    pub has_set_aside: bool,
    /// Why a member with `--discover` would not bootstrap even with a permission, or not rejoin after damage to its log.
    pub objection: Option<String>,
    /// The UUID of the cluster that `kvorum recover` has put in place of this member's.
    pub successor: Option<u128>,

    /// The answers of the peers, once a member without `--discover` has asked.
    pub peers: Option<Vec<Peer>>,
    /// The standings by ordinal, once a member with `--discover` has asked.
    pub standings: Option<Vec<Option<PeerReport>>>,
    pub backup: Backup,
    pub inbound_peer: InboundPeer,
    /// What `--standby-of` leads to, once the member has asked.
    pub source: Option<Primary>,
    /// Whether `kvorum cluster bootstrap` runs at this member.
    pub is_permitted: bool,
    /// Whether `kvorum cluster bootstrap --force` runs.
    pub is_forced: bool,
    /// Whether peers that were started together with this member have had time to answer, or for a joiner, to elect a leader.
    pub is_grace_over: bool,
}

impl Evidence {
    /// Whether the member is a restored cluster of one that has never served, and may wait. Its first election gives it a UUID.
    pub fn begins_restored_alone(&self) -> bool {
        self.may_wait && self.is_restored_alone && self.on_disk == OnDisk::Member(0)
    }

    /// Whether the answer of `peer` counts until it gives another one. A reboot of that peer must not start a second cluster.
    pub fn outlasts_silence(&self, peer: &Peer) -> bool {
        match peer.answer {
            Answer::OtherCluster => self.begins_restored_alone(),
            _ => peer.has_other_data(),
        }
    }
}
