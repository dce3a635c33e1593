//! How a member gets into its cluster.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::formation::Discover;
use crate::join_token::JoinToken;
use crate::{Address, Key, MemberOptions, OptionsError, check_name, require};

/// Maximum number of initial members of a cluster.
pub const INITIAL_MEMBERS_MAX: usize = 31;

/// What a member does if its data directory is empty. A member with data starts from that data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// Creates a cluster with the other initial members.
    Bootstrap,
    /// Creates no cluster, and waits until the cluster of the other initial members expects this member.
    Wait,
    /// Gets its ID from the other initial members, after `kvorum member add` or `kvorum member replace`.
    Join,
    /// Asks a running cluster for admission.
    JoinThrough {
        /// Client addresses of that cluster; at least one.
        addresses: Vec<Address>,
        /// `None` for a cluster that admits members without a token.
        token: Option<JoinTokenSource>,
    },
    /// Finds out by itself whether to bootstrap, join or return. [`MemberOptions::formation`] has the details.
    Discover(Discover),
}

impl StartMode {
    /// Whether this is [`StartMode::JoinThrough`].
    pub fn joins_through(&self) -> bool {
        matches!(self, StartMode::JoinThrough { .. })
    }

    /// Whether this is [`StartMode::Discover`].
    pub fn discovers(&self) -> bool {
        matches!(self, StartMode::Discover(_))
    }
}

/// Where a joining member has its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinTokenSource {
    /// In the options.
    Given(JoinToken),
    /// In this file, which is read only when the member joins.
    File(PathBuf),
}

/// An initial member: its name and its peer address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's name. The member's ID is computed from its name and the cluster token.
    pub name: String,
    /// The member's peer address.
    pub address: Address,
}

impl fmt::Display for InitialMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.address)
    }
}

impl FromStr for InitialMember {
    type Err = OptionsError;

    fn from_str(text: &str) -> Result<Self, OptionsError> {
        let (name, address) = text
            .split_once('=')
            .ok_or_else(|| OptionsError(format!("`{text}` is not a member; write name=host:port")))?;
        check_name("a member name", name.trim())?;
        Ok(InitialMember {
            name: name.trim().to_owned(),
            address: address.trim().parse()?,
        })
    }
}

/// How a member gets into its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StartOptions {
    /// What this member does if its data directory is empty.
    pub mode: StartMode,
    /// The members to create the cluster with, including this member; empty for a one-member cluster. After a restart,
    /// this list only supplies peer addresses until the replicated member list is available.
    pub initial_cluster: Vec<InitialMember>,
    /// Addresses of initial members that were configured without a name. Each is asked for its name before the cluster
    /// is created.
    pub unnamed_founders: Vec<Address>,
    /// Time limit for joining a cluster.
    pub join_timeout: Duration,
    /// Serve clients only once this member is a voter.
    pub serve_when_voter: bool,
    /// Minimum delay before this member starts. The actual delay is random, up to twice this value.
    pub delay: Duration,
    /// How long this member waits before creating a cluster in an empty data directory. If a peer from an existing
    /// cluster connects during the wait, this member joins that cluster instead. Zero: no wait.
    pub listen_before_founding: Duration,
}

impl Default for StartOptions {
    fn default() -> Self {
        StartOptions {
            mode: StartMode::Bootstrap,
            initial_cluster: Vec::new(),
            unnamed_founders: Vec::new(),
            join_timeout: Duration::from_secs(20),
            serve_when_voter: false,
            delay: Duration::ZERO,
            listen_before_founding: Duration::ZERO,
        }
    }
}

impl MemberOptions {
    /// The initial members, including this one: `initial_cluster`, or this member alone.
    pub fn initial_members(&self) -> Vec<InitialMember> {
        match self.start.initial_cluster.is_empty() {
            true => vec![InitialMember {
                name: self.name.clone(),
                address: self.peer_address(),
            }],
            false => self.start.initial_cluster.clone(),
        }
    }

    /// The addresses of an initial member, in the order in which to try them.
    pub fn initial_member_addresses(&self, initial_member: &InitialMember) -> Vec<String> {
        let Address { host, port } = &initial_member.address;
        let mut addresses = vec![initial_member.address.to_string()];
        if let Some(identity) = &self.etcd.identity {
            let urls = identity.urls(&initial_member.name).iter();
            let others = urls.filter_map(|url| {
                let bare = url.strip_prefix("http://");
                bare.or_else(|| url.strip_prefix("https://"))
            });
            addresses.extend(
                others
                    .filter(|other| *other != addresses[0])
                    .map(str::to_owned)
                    .collect::<Vec<_>>(),
            );
        }
        let is_bare = !host.contains(['.', ':']) && !host.eq_ignore_ascii_case("localhost");
        if is_bare && !self.network.peer_domain.is_empty() {
            addresses.push(Address::new(format!("{host}.{}", self.network.peer_domain), *port).to_string());
        }
        addresses
    }

    pub(crate) fn validate_cluster(&self) -> Result<(), OptionsError> {
        if let StartMode::JoinThrough { addresses, .. } = &self.start.mode {
            require(!addresses.is_empty(), || {
                "join-through is empty; write host:port".into()
            })?;
        }
        let cluster = &self.start.initial_cluster;
        let initial_cluster = self.spelling.name(Key::InitialCluster);
        require(cluster.len() <= INITIAL_MEMBERS_MAX, || {
            format!(
                "{initial_cluster} names {} members; the limit is {INITIAL_MEMBERS_MAX}",
                cluster.len()
            )
        })?;
        for (i, initial_member) in cluster.iter().enumerate() {
            for other in &cluster[..i] {
                require(other.name != initial_member.name, || {
                    format!(
                        "{initial_cluster} names `{}` twice; give each member its own name",
                        initial_member.name
                    )
                })?;
                require(other.address != initial_member.address, || {
                    format!(
                        "{initial_cluster} has the address {} for two members; give each member its own address",
                        initial_member.address
                    )
                })?;
            }
            require(
                self.is_alone()
                    || initial_member.address.port != 0 && !initial_member.address.is_unspecified(),
                || {
                    format!(
                        "{initial_cluster}: peers cannot reach {}; write an address that they can reach",
                        initial_member.address
                    )
                },
            )?;
        }
        require(
            cluster.is_empty() || cluster.iter().any(|f| f.name == self.name),
            || {
                let name = self.spelling.name(Key::Name);
                let names: Vec<&str> = cluster.iter().map(|f| f.name.as_str()).collect();
                format!(
                    "{name} `{}` is not in {initial_cluster} ({}); set {name} to one of these",
                    self.name,
                    names.join(", ")
                )
            },
        )?;
        require(self.start.mode != StartMode::Join || cluster.len() > 1, || {
            format!("join needs {initial_cluster} to list this member and at least one other")
        })
    }

    /// Whether this member starts as a one-member cluster. Such a member may advertise a peer address like `0.0.0.0`,
    /// because members that join later get the real address from their own `--initial-cluster`.
    pub(crate) fn is_alone(&self) -> bool {
        self.start.initial_cluster.len() <= 1 && self.start.mode != StartMode::Join
    }
}
