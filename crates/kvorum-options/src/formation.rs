//! Options of a cluster that looks after itself, and of the choice of its leader.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use kvorum_model::limits::CLUSTER_SIZE_MAX;

use super::backup::BackupMoment;
use super::{
    Address, InitialMember, Key, MemberOptions, OptionsError, StartMode, check_name, refuse_first, require,
};

/// The size of a cluster that is found through a domain, unless the options have another one.
const SIZE: usize = 3;

/// What follows the name of a setting that has no meaning beside `discover`.
pub const CONFLICTS_WITH_DISCOVER: &str =
    "conflicts with discover, with which a member finds its cluster by itself; remove it";

/// Where the members of a cluster are.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Discover {
    /// The member `STEM-N` has the ordinal N, and its peer port is at `STEM-N.DOMAIN:PORT`.
    Domain(Address),
    /// Names and peer addresses, in the order of their ordinals.
    List(Vec<InitialMember>),
}

impl FromStr for Discover {
    type Err = OptionsError;

    fn from_str(text: &str) -> Result<Self, OptionsError> {
        if !text.contains(['=', ',']) {
            return text.parse().map(Discover::Domain);
        }
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        parts
            .map(str::parse)
            .collect::<Result<_, _>>()
            .map(Discover::List)
    }
}

impl fmt::Display for Discover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Discover::Domain(domain) => domain.fmt(f),
            Discover::List(members) => {
                let members: Vec<String> = members.iter().map(ToString::to_string).collect();
                f.write_str(&members.join(","))
            }
        }
    }
}

/// How a cluster forms with [`StartMode::Discover`], and who leads any cluster. By default operators change the members, and any voter may lead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FormationOptions {
    /// The size with which the cluster is founded; 0: the length of the list, or 3.
    pub size: usize,
    /// A file outside the data directory in which the member remembers that it was in a cluster. Without it, founding needs an
    /// operator's permission.
    pub founded_file: Option<PathBuf>,
    /// The snapshot with which the cluster is founded.
    pub initial_snapshot: Option<PathBuf>,
    /// Added to the revision of the initial data; 0 for the default bump.
    pub initial_revision_bump: usize,
    /// Whether the revisions and the history of the initial data stay as they are.
    pub initial_keep_revisions: bool,
    /// The location of the backup with which the cluster is founded; empty for none.
    pub initial_backup: String,
    /// The moment in that backup.
    pub initial_backup_at: BackupMoment,
    /// The names of the members that should lead.
    pub preferred_leaders: Vec<String>,
    /// The names of the members that lead only if no other can.
    pub last_resort_leaders: Vec<String>,
    /// Whether the member was started with the flags or variables of a replaced system. See [`MemberOptions::may_wait`].
    pub starts_as_replaced: bool,
}

/// The members that a cluster may have, as one of them sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Roster {
    /// In the order of their ordinals.
    pub members: Vec<InitialMember>,
    /// The ordinal of this member.
    pub own: usize,
    /// The size with which the cluster is founded.
    pub size: usize,
    /// Whether the members were listed. Most names below a domain do not exist.
    pub is_listed: bool,
}

impl MemberOptions {
    /// Whether a member that cannot serve waits for its cluster. One that stands in for etcd or a replaced system exits, as they do.
    pub fn may_wait(&self) -> bool {
        self.start.mode.discovers() || self.etcd.identity.is_none() && !self.formation.starts_as_replaced
    }

    /// Checks `formation` together with the other options. Returns the roster if `discover` is set.
    ///
    /// # Errors
    /// An option is invalid or conflicts with another. The message says which, and what to do.
    pub fn roster(&self) -> Result<Option<Roster>, OptionsError> {
        self.formation.checked_roster(self)
    }
}

impl FormationOptions {
    /// Whether the cluster is founded from a snapshot or a backup.
    pub fn has_initial_data(&self) -> bool {
        self.initial_snapshot.is_some() || !self.initial_backup.is_empty()
    }

    fn checked_roster(&self, serve: &MemberOptions) -> Result<Option<Roster>, OptionsError> {
        self.validate_leaders()?;
        let StartMode::Discover(discover) = &serve.start.mode else {
            let given = [
                ("cluster-size", self.size != 0),
                ("founded-file", self.founded_file.is_some()),
                ("initial-snapshot", self.initial_snapshot.is_some()),
                ("initial-backup", !self.initial_backup.is_empty()),
                ("initial-revision-bump", self.initial_revision_bump != 0),
                ("initial-keep-revisions", self.initial_keep_revisions),
            ];
            return refuse_first(&given, "needs discover; set that, or remove it").map(|()| None);
        };
        let members = match discover {
            Discover::Domain(domain) => below(domain, &serve.name)?,
            Discover::List(members) => listed(members)?,
        };
        let own = members.iter().position(|member| member.name == serve.name);
        let own = own.ok_or_else(|| {
            OptionsError(format!(
                "discover does not list `{}`; add it, or correct name",
                serve.name
            ))
        })?;
        let is_listed = matches!(discover, Discover::List(_));
        let size = match self.size {
            0 if is_listed => members.len(),
            0 => SIZE,
            size => size,
        };
        require(size <= members.len(), || {
            format!(
                "cluster-size is {size}, but discover names only {} members",
                members.len()
            )
        })?;
        self.validate_with(serve, &members[own].address)?;
        Ok(Some(Roster {
            members,
            own,
            size,
            is_listed,
        }))
    }

    fn validate_leaders(&self) -> Result<(), OptionsError> {
        for name in &self.last_resort_leaders {
            check_name("a name in last-resort-leaders", name)?;
        }
        self.preferred_leaders.iter().try_for_each(|name| {
            check_name("a name in preferred-leaders", name)?;
            require(!self.last_resort_leaders.contains(name), || {
                format!("`{name}` is in preferred-leaders and in last-resort-leaders; remove it from one")
            })
        })
    }

    fn validate_with(&self, serve: &MemberOptions, address: &Address) -> Result<(), OptionsError> {
        let is_elsewhere = serve
            .network
            .advertise_peer
            .as_ref()
            .is_some_and(|own| own != address);
        let name = |key| serve.spelling.name(key);
        let [initial_cluster, unnamed_founders, advertise_peer] =
            [Key::InitialCluster, Key::UnnamedFounders, Key::AdvertisePeer].map(name);
        let given = [
            (initial_cluster.as_str(), !serve.start.initial_cluster.is_empty()),
            (
                unnamed_founders.as_str(),
                !serve.start.unnamed_founders.is_empty(),
            ),
            (advertise_peer.as_str(), is_elsewhere),
        ];
        refuse_first(&given, CONFLICTS_WITH_DISCOVER)?;
        require(!serve.shares_peer_port(), || {
            format!("with discover, {} needs a port of its own", name(Key::ListenPeer))
        })?;
        require(
            self.initial_snapshot.is_none() || self.initial_backup.is_empty(),
            || "initial-snapshot and initial-backup exclude each other; remove one".to_owned(),
        )?;
        require(
            !self.has_initial_data() || serve.storage.store_dir.is_none(),
            || {
                format!(
                    "initial-snapshot and initial-backup are restored into {}; remove {}",
                    name(Key::DataDir),
                    name(Key::StoreDir)
                )
            },
        )?;
        require(self.has_initial_data() || self.initial_revision_bump == 0, || {
            "initial-revision-bump needs initial-snapshot or initial-backup".to_owned()
        })?;
        require(self.has_initial_data() || !self.initial_keep_revisions, || {
            "initial-keep-revisions needs initial-snapshot or initial-backup".to_owned()
        })?;
        require(
            self.initial_revision_bump == 0 || !self.initial_keep_revisions,
            || "initial-revision-bump and initial-keep-revisions exclude each other; remove one".to_owned(),
        )?;
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        let file = self.founded_file.as_ref().map(absolute);
        require(
            !file.is_some_and(|file| file.starts_with(absolute(&serve.data_dir))),
            || {
                format!(
                    "founded-file would be lost with {}; put it elsewhere, on another disk if there is one",
                    name(Key::DataDir)
                )
            },
        )
    }
}

fn below(domain: &Address, own: &str) -> Result<Vec<InitialMember>, OptionsError> {
    require(
        domain.host.parse::<std::net::IpAddr>().is_err() && domain.port != 0,
        || {
            format!(
                "discover: {domain} is no domain with a port; write DOMAIN:PORT, or NAME=HOST:PORT for each member"
            )
        },
    )?;
    let (stem, _) = own.rsplit_once('-').unwrap_or_default();
    let member = |ordinal| InitialMember {
        name: format!("{stem}-{ordinal}"),
        address: Address::new(format!("{stem}-{ordinal}.{}", domain.host), domain.port),
    };
    let members: Vec<InitialMember> = (0..CLUSTER_SIZE_MAX).map(member).collect();
    require(members.iter().any(|member| member.name == own), || {
        let last = CLUSTER_SIZE_MAX - 1;
        format!("name `{own}` must end in an ordinal from -0 to -{last}, because discover is a domain")
    })?;
    Ok(members)
}

fn listed(members: &[InitialMember]) -> Result<Vec<InitialMember>, OptionsError> {
    require(members.len() <= CLUSTER_SIZE_MAX, || {
        format!(
            "discover lists {} members; the limit is {CLUSTER_SIZE_MAX}",
            members.len()
        )
    })?;
    for (ordinal, InitialMember { name, address }) in members.iter().enumerate() {
        require(!address.is_unspecified() && address.port != 0, || {
            format!("discover: peers cannot reach {address}; give an address that they can reach")
        })?;
        let mut earlier = members[..ordinal].iter();
        require(
            earlier.all(|other| other.name != *name && other.address != *address),
            || format!("discover has the name or address of {name}={address} twice; remove one"),
        )?;
    }
    Ok(members.to_vec())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn roster(
        name: &str,
        discover: &str,
        change: fn(&mut FormationOptions, &mut MemberOptions),
    ) -> Result<Roster, String> {
        let mut serve = MemberOptions {
            name: name.to_owned(),
            ..MemberOptions::default()
        };
        serve.start.mode = StartMode::Discover(discover.parse().unwrap());
        let mut formation = FormationOptions::default();
        change(&mut formation, &mut serve);
        serve.formation = formation;
        let roster = serve.roster().map_err(|error| error.to_string());
        roster.map(Option::unwrap)
    }

    #[test]
    fn a_domain_or_a_list_gives_ordinals_and_addresses() {
        let below = roster("my-db-4", "peers.shop:2380", |_, _| {}).unwrap();
        assert_eq!((below.own, below.size), (4, 3));
        assert_eq!(below.members[0].to_string(), "my-db-0=my-db-0.peers.shop:2380");
        let listed = roster("a", "b=h:1, a=h:2,", |_, _| {}).unwrap();
        assert_eq!((listed.own, listed.size), (1, 2));
    }

    #[test]
    fn mistakes_are_named() {
        let refuses = |name, discover, change, part| {
            let error = roster(name, discover, change).unwrap_err();
            assert!(error.contains(part), "{error}");
        };
        for name in ["db", "db-9", "db-01"] {
            refuses(name, "peers:1", |_, _| {}, "must end in an ordinal");
        }
        refuses("db-0", "10.0.0.1:1", |_, _| {}, "is no domain");
        refuses("c", "a=h:1,b=h:2", |_, _| {}, "does not list `c`");
        refuses("a", "a=h:1,b=h:1", |_, _| {}, "twice");
        refuses("a", "a=h:1", |own, _| own.size = 2, "only 1 members");
        refuses(
            "a",
            "a=h:1",
            |_, serve| serve.start.unnamed_founders.push(Address::new("h", 2)),
            "unnamed-founders conflicts",
        );
        refuses(
            "a",
            "a=h:1",
            |own, _| own.initial_keep_revisions = true,
            "needs initial-snapshot",
        );
        refuses(
            "a",
            "a=h:1",
            |own, _| {
                own.initial_snapshot = Some("file".into());
                (own.initial_keep_revisions, own.initial_revision_bump) = (true, 1);
            },
            "exclude each other",
        );
        refuses(
            "a",
            "a=h:1",
            |own, _| own.founded_file = Some("./data/f".into()),
            "would be lost",
        );
        refuses(
            "a",
            "a=h:1",
            |own, serve| (serve.start.mode, own.size) = (StartMode::Bootstrap, 3),
            "needs discover",
        );
    }
}
