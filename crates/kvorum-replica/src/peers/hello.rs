//! What members say to each other first, and what they answer to a caller that they do not take.

use std::collections::BTreeMap;
use std::fmt;

use kvorum_model::shell;
use kvorum_mvcc::floor;
use kvorum_raft::MemberId;

use super::Verdict;

/// The version of the peer protocol.
pub const PROTOCOL: u32 = 1;

/// What a member says of itself at the head of each connection, in both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hello {
    /// The version of the peer protocol.
    pub version: u32,
    /// The speaker's cluster; 0 until its first leader has named it.
    pub cluster_uuid: u128,
    /// Stands for the cluster until it is named; 0 of a joiner that knows only its own name.
    pub token_hash: u128,
    /// The speaker; 0 if it asks which member it is.
    pub member: MemberId,
    /// Who is expected to hear it; 0: whoever answers.
    pub to: MemberId,
    /// The number of the speaker's data directory.
    pub incarnation: u128,
    /// The number of its process; 0 if it only asks.
    pub boot: u64,
    /// The newest feature level that it runs; 0 if it only asks. The answer to such a question has the level of the cluster.
    pub feature_level: u32,
    /// Its name.
    pub name: String,
    /// Where the others reach it, as `host:port`.
    pub addresses: Vec<String>,
    /// Where it met the others, by their own word. The answer to a joiner also says where the cluster expects that joiner.
    pub others: BTreeMap<MemberId, Vec<String>>,
}

impl Hello {
    /// What a joiner says, that knows only its name and addresses.
    pub fn of_joiner(name: &str, addresses: Vec<String>) -> Hello {
        Hello {
            version: PROTOCOL,
            name: name.to_owned(),
            addresses,
            ..Hello::default()
        }
    }
}

/// What an administrator enters to announce a member.
pub fn announcing(name: &str, addresses: &[String]) -> String {
    let at = match addresses {
        [] => "HOST:PORT".to_owned(),
        addresses => addresses.join(","),
    };
    format!("kvorum member add {} --peer {at}", shell::word(name))
}

/// Why a caller is not taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// It speaks this other version of the protocol.
    Protocol(u32),
    /// It belongs to a cluster with another UUID.
    OtherCluster {
        /// The cluster of the member that answers.
        own: u128,
        /// The caller's.
        theirs: u128,
    },
    /// It belongs to a cluster with other founders, or another token.
    OtherFounders,
    /// It looked for another member here.
    NotSought {
        /// Who answers.
        own: MemberId,
        /// That one's name.
        name: String,
        /// Whom the caller expected.
        sought: MemberId,
    },
    /// The binary of the member with this name is older than the [`floor`].
    BelowFloor(String),
    /// Its version does not run what the cluster runs.
    TooOld {
        /// The caller.
        member: MemberId,
        /// Its name.
        name: String,
        /// The highest feature level that it runs.
        runs: u32,
        /// The cluster's.
        level: u32,
    },
    /// It has the ID of a member, and not that member's data.
    LostData {
        /// The caller.
        member: MemberId,
        /// Its name.
        name: String,
    },
    /// Another process with the same data runs.
    Doubled {
        /// The caller.
        member: MemberId,
        /// Where the other one is.
        at: String,
    },
    /// It was removed for good.
    Removed(MemberId),
    /// It has committed other writes than the member of this name, which answers.
    OtherHistory(String),
    /// It asks which member it is, and nobody announced it; the command that does.
    NotAwaited {
        /// The caller's name.
        name: String,
        /// What an administrator enters.
        command: String,
    },
}

impl Rejection {
    /// Whether it shows that the cluster once had the `caller`.
    pub fn knows(&self, caller: MemberId) -> bool {
        match *self {
            Rejection::LostData { member, .. } | Rejection::Removed(member) => member == caller,
            _ => false,
        }
    }

    /// What it says about the `caller`, if it decides anything.
    pub fn verdict(&self, caller: MemberId) -> Option<Verdict> {
        match *self {
            Rejection::Removed(member) if member == caller => Some(Verdict::Removed),
            Rejection::OtherCluster { own, .. } => Some(Verdict::OtherCluster(own)),
            Rejection::OtherFounders => Some(Verdict::OtherCluster(0)),
            Rejection::OtherHistory(_) => Some(Verdict::OtherHistory),
            _ => None,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejection::Protocol(version) => write!(
                f,
                "peer protocol version {version} is not spoken here (this member speaks {PROTOCOL}): upgrade the older one"
            ),
            Rejection::OtherCluster { own, theirs } => write!(
                f,
                "this is cluster {own:032x}, not {theirs:032x}: check addresses and data directories"
            ),
            Rejection::OtherFounders => {
                write!(f, "this is another cluster: its token or initial members differ")
            }
            Rejection::NotSought { own, name, sought } => write!(
                f,
                "this is member {own:016x} ({name}), not {sought:016x}: check the peer addresses"
            ),
            Rejection::BelowFloor(name) => f.write_str(&floor::refusal(name)),
            Rejection::TooOld {
                member,
                name,
                runs,
                level,
            } => write!(
                f,
                "the cluster runs at feature level {level}, and member {member:016x} ({name}) runs levels up to {runs}: \
                 upgrade it"
            ),
            Rejection::LostData { member, name } => write!(
                f,
                "member {member:016x} ({name}) lost its data; replace it: `kvorum member replace {}`",
                shell::word(name)
            ),
            Rejection::Doubled { member, at } => write!(
                f,
                "another process runs with the data of member {member:016x}, at {at}: stop one of the two; a copy of a data \
                 directory is no new member (`kvorum member add` announces one)"
            ),
            Rejection::Removed(member) => write!(f, "member {member:016x} was removed from the cluster"),
            Rejection::OtherHistory(own) => write!(
                f,
                "{own} has committed other writes than the caller, since a member came back from an old backup; the log of the \
                 one that stays without a leader says what to do"
            ),
            Rejection::NotAwaited { name, command } => write!(
                f,
                "no member named {name} is awaited here; announce it first: `{command}`"
            ),
        }
    }
}
