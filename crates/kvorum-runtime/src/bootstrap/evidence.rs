//! What the [decision](super::origin) of a start depends on: the options, the disk, and the answers of others.

use kvorum_follow::SourceKind;
use kvorum_node::discovery::Standing;
use kvorum_options::MemberOptions;

/// What the data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnDisk {
    #[default]
    Nothing,
    /// An identity without a log, of a member that may not wait: its first start was interrupted.
    Identity,
    /// The files of an initial member that has no data, and has promised nothing to another member.
    Unused,
    /// Like [`OnDisk::Unused`], but made with other options.
    Outdated,
    /// The data of a member of the cluster with this UUID, which is 0 until the first leader has chosen it.
    Member(u128),
    /// Like [`OnDisk::Member`], but the log is damaged beyond repair.
    Damaged(u128),
}

/// How the options want a member without data to get some.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Wish {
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
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) addresses: Vec<String>,
}

/// Who has called at the peer port. The options of a member that has lost its data need not list any peer, but the running members of
/// its cluster keep trying to connect to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Calling {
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
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) answer: Answer,
    pub(super) has_leader: bool,
    pub(super) invitation: Option<Invitation>,
    /// Why there is no invitation, for the operator.
    pub(super) refusal: String,
}

impl Peer {
    /// An invitation that a member may follow without `--join`.
    pub(super) fn firm_invitation(&self) -> Option<Invitation> {
        self.invitation
            .filter(|invitation| self.has_leader && invitation.is_for_own_address)
    }

    /// Whether its cluster works, and has waited for this initial member since the bootstrap.
    pub(super) fn welcomes(&self) -> bool {
        self.has_leader && matches!(self.answer, Answer::Accepts(_))
    }

    pub(super) fn knows_member(&self) -> bool {
        matches!(self.answer, Answer::Knows | Answer::Removed)
    }

    /// Whether this answer counts until the peer gives another one. A reboot of the only survivor must not start an empty cluster.
    pub(super) fn outlasts_silence(&self) -> bool {
        self.knows_member() || self.answer == Answer::HasData
    }
}

/// What a peer says about the identity that the member has, or would have as an initial member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Answer {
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
pub(super) struct Invitation {
    pub(super) member: u64,
    pub(super) token_hash: u128,
    pub(super) cluster_uuid: u128,
    /// Whether the cluster has this member's peer address for that place.
    pub(super) is_for_own_address: bool,
}

/// What the location in `--backup-to` holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Backup {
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

/// All that the choice depends on.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    pub(super) wish: Wish,
    /// False for a member that starts as etcd or a replaced system does. It looks for no evidence against a bootstrap.
    pub(super) may_wait: bool,
    pub(super) is_standby: bool,
    pub(super) listens_before_founding: bool,
    /// The options list an initial member only by address, and no state has its name.
    pub(super) lacks_names: bool,
    pub(super) has_other_initial_members: bool,
    pub(super) shares_peer_port: bool,
    pub(super) has_store_elsewhere: bool,

    pub(super) on_disk: OnDisk,
    pub(super) has_set_aside: bool,
    /// Why a member with `--discover` would not bootstrap even with a permission, or not rejoin after damage to its log.
    pub(super) objection: Option<String>,
    /// The UUID of the cluster that `kvorum recover` has put in place of this member's.
    pub(super) successor: Option<u128>,

    /// The answers of the peers, once a member without `--discover` has asked.
    pub(super) peers: Option<Vec<Peer>>,
    /// The standings by ordinal, once a member with `--discover` has asked.
    pub(super) standings: Option<Vec<Option<Standing>>>,
    pub(super) backup: Backup,
    pub(super) calling: Calling,
    /// What `--standby-of` leads to, once the member has asked.
    pub(super) source: Option<SourceKind>,
    /// Whether `kvorum cluster found --force` runs.
    pub(super) is_forced: bool,
    /// Whether peers that were started together with this member have had time to answer.
    pub(super) is_grace_over: bool,
}

impl Evidence {
    /// What the options say. `ordinal` is the member's position in `--discover`.
    pub(super) fn of(options: &MemberOptions, ordinal: Option<usize>) -> Evidence {
        let wish = if let Some(own) = ordinal {
            Wish::Discover(own)
        } else if options.join {
            Wish::Join
        } else if !options.join_through.is_empty() {
            Wish::JoinThrough
        } else if options.standby.is_on() {
            Wish::Standby
        } else if options.bootstrap {
            Wish::Found
        } else {
            Wish::None
        };
        Evidence {
            wish,
            may_wait: options.may_wait(),
            is_standby: options.standby.is_on(),
            listens_before_founding: !options.listen_before_founding.is_zero(),
            lacks_names: !options.unnamed_founders.is_empty(),
            has_other_initial_members: options.initial_cluster.len() + options.unnamed_founders.len() > 1,
            shares_peer_port: options.shares_peer_port(),
            has_store_elsewhere: options.store_dir.is_some(),
            ..Evidence::default()
        }
    }
}
