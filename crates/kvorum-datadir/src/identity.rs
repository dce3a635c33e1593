//! The identity of a member: the file `identity` in its data directory.
//!
//! On the first start, the file is written before the log and the store are created. Each change replaces the file
//! durably. The format is plain text, so that an administrator can read it. A checksum detects damage.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use kvorum_api::admin::etcd_ids::{etcd_cluster_id, etcd_member_id, first_8};
use kvorum_options::{InitialMember, MemberOptions};
use kvorum_wal::disk::{Disk, read_file, replace_file_durably};
use sha2::{Digest, Sha256};

const FORMAT: &str = "kvorum-identity 1";
const FILE: &str = "identity";
const FILE_BYTES_MAX: usize = 64 * 1024;

/// The content of the file `identity`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member's ID, never 0.
    pub member: u64,
    /// The member's name.
    pub name: String,
    /// The string that distinguishes this cluster from others (see `--cluster-token`).
    pub token: String,
    /// Hash of the token and the initial members. Identifies the cluster until the UUID is known. With etcd-compatible
    /// IDs, the upper 64 bits are etcd's cluster ID.
    pub token_hash: u128,
    /// The cluster's UUID. 0 until the first leader has assigned it.
    pub cluster_uuid: u128,
    /// The random ID of this data directory.
    pub incarnation: u128,
    /// The IDs of the initial members. Empty for a member that joined later.
    pub initial_members: Vec<u64>,
    /// True once the log has been created. From then on, a missing log means that the member has lost its data.
    pub started: bool,
}

/// Why an identity cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read or written.
    #[error(
        "cannot read or write the file `identity`: {0}; check the directory's permissions and free space"
    )]
    Io(#[from] io::Error),
    /// The file is damaged.
    #[error(
        "the file `identity` is damaged ({0}); restore it from a copy, or if its cluster has other members, replace this member; `kvorum restore --store-only` does not need it"
    )]
    Damaged(String),
    /// The file has a newer format.
    #[error("the file `identity` has format `{0}`, which is newer than this kvorum: upgrade this member")]
    Newer(String),
}

/// The ID of an initial member: the first 8 bytes of SHA-256("kvorum", token, name). Token and name are each preceded
/// by their length as a little-endian u64. An ID of 0 becomes 1.
pub fn initial_member_id(token: &str, name: &str) -> u64 {
    let mut hash = Sha256::new();
    hash.update(b"kvorum");
    for part in [token, name] {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part.as_bytes());
    }
    first_8(&hash.finalize()).max(1)
}

/// The initial members in the options, by ID.
pub fn initial_members_by_id(options: &MemberOptions) -> BTreeMap<u64, InitialMember> {
    let initial_members = options.initial_members().into_iter();
    initial_members
        .map(|initial_member| {
            (
                configured_member_id(options, &options.cluster_token, &initial_member.name),
                initial_member,
            )
        })
        .collect()
}

/// The names of the initial members, by ID.
pub fn initial_member_names(options: &MemberOptions) -> BTreeMap<u64, String> {
    let initial_members = initial_members_by_id(options).into_iter();
    initial_members
        .map(|(id, initial_member)| (id, initial_member.name))
        .collect()
}

/// The ID of an initial member. Uses etcd's algorithm if etcd-compatible IDs are configured, otherwise
/// [`initial_member_id`].
pub fn configured_member_id(options: &MemberOptions, token: &str, name: &str) -> u64 {
    match &options.etcd.identity {
        Some(known) => etcd_member_id(known.urls(name), token, None),
        None => initial_member_id(token, name),
    }
}

/// Computes the [`token_hash`]. If etcd-compatible IDs are configured, etcd's cluster ID replaces the upper 64 bits.
pub fn configured_token_hash(options: &MemberOptions, token: &str, initial_members: &[u64]) -> u128 {
    let hash = token_hash(token, initial_members);
    match options.etcd.identity {
        Some(_) => u128::from(etcd_cluster_id(initial_members)) << 64 | hash & u128::from(u64::MAX),
        None => hash,
    }
}

/// Identifies the cluster until its UUID is known: a hash of the token and the sorted IDs of the initial members.
pub fn token_hash(token: &str, initial_members: &[u64]) -> u128 {
    let mut initial_members = initial_members.to_vec();
    initial_members.sort_unstable();
    let mut hash = Sha256::new();
    hash.update(b"kvorum-cluster");
    hash.update((token.len() as u64).to_le_bytes());
    hash.update(token.as_bytes());
    for id in initial_members {
        hash.update(id.to_le_bytes());
    }
    let bytes = hash.finalize();
    u128::from_be_bytes(bytes[..16].try_into().expect("a SHA-256 has 32 bytes"))
}

impl Identity {
    /// Reads the identity in `dir`. `None` if the file does not exist.
    pub fn load<D: Disk>(disk: &D, dir: &Path) -> Result<Option<Identity>, IdentityError> {
        match read_file(disk, &dir.join(FILE), FILE_BYTES_MAX)? {
            Some(bytes) => Self::parse(&bytes).map(Some),
            None => Ok(None),
        }
    }

    /// Like [`Self::load`], but also works on a read-only file system.
    pub fn load_read_only(dir: &Path) -> Result<Option<Identity>, IdentityError> {
        let file = match File::open(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        Self::parse(&bytes).map(Some)
    }

    /// Writes the identity to `dir` durably.
    pub fn store<D: Disk>(&self, disk: &D, dir: &Path) -> Result<(), IdentityError> {
        Ok(replace_file_durably(
            disk,
            &dir.join(FILE),
            self.print().as_bytes(),
        )?)
    }

    /// Whether a restore has made this directory: it mixes the restored content into the lower half of the token hash. The log of
    /// such a member never has all of its state.
    pub fn is_restored(&self) -> bool {
        !self.initial_members.is_empty()
            && self.token_hash as u64 != token_hash(&self.token, &self.initial_members) as u64
    }

    /// The cluster ID that the Raft core uses. It never changes.
    pub fn cluster_id(&self) -> u64 {
        (self.token_hash >> 64) as u64
    }

    /// The bytes in the log's header that identify the log's owner. They prevent opening the log of another member or
    /// data directory.
    pub fn log_mark(&self) -> [u8; 40] {
        let mut mark = [0; 40];
        mark[..16].copy_from_slice(&self.token_hash.to_le_bytes());
        mark[16..24].copy_from_slice(&self.member.to_le_bytes());
        mark[24..].copy_from_slice(&self.incarnation.to_le_bytes());
        mark
    }

    fn print(&self) -> String {
        let mut text = String::new();
        let initial_members: Vec<String> = self
            .initial_members
            .iter()
            .map(|id| format!("{id:016x}"))
            .collect();
        let lines = [
            FORMAT.to_owned(),
            format!("member {:016x}", self.member),
            format!("name {}", self.name),
            format!("token {}", self.token),
            format!("token-hash {:032x}", self.token_hash),
            format!("cluster {:032x}", self.cluster_uuid),
            format!("incarnation {:032x}", self.incarnation),
            format!("founders {}", initial_members.join(",")),
            format!("started {}", if self.started { "yes" } else { "no" }),
        ];
        for line in lines {
            text.push_str(&line);
            text.push('\n');
        }
        let checksum = crc32c::crc32c(text.as_bytes());
        writeln!(text, "checksum {checksum:08x}").expect("writing to a String cannot fail");
        text
    }

    fn parse(bytes: &[u8]) -> Result<Identity, IdentityError> {
        let damaged = |why: &str| IdentityError::Damaged(why.to_owned());
        let text = std::str::from_utf8(bytes).map_err(|_| damaged("not text"))?;
        let first = text.lines().next().unwrap_or_default();
        if first != FORMAT && first.starts_with("kvorum-identity ") {
            return Err(IdentityError::Newer(first.to_owned()));
        }
        let (body, checksum) = text
            .rsplit_once("checksum ")
            .ok_or_else(|| damaged("no checksum"))?;
        let written = u32::from_str_radix(checksum.trim_end(), 16).map_err(|_| damaged("no checksum"))?;
        if written != crc32c::crc32c(body.as_bytes()) {
            return Err(damaged("wrong checksum"));
        }
        let field = |name: &str| {
            let prefix = format!("{name} ");
            let line = body.lines().find_map(|line| line.strip_prefix(prefix.as_str()));
            line.ok_or_else(|| damaged(&format!("no {name}")))
        };
        let hex = |name: &str| u128::from_str_radix(field(name)?, 16).map_err(|_| damaged(name));
        let initial_members = field("founders")?.split(',').filter(|id| !id.is_empty());
        let initial_members =
            initial_members.map(|id| u64::from_str_radix(id, 16).map_err(|_| damaged("founders")));
        Ok(Identity {
            member: u64::try_from(hex("member")?).map_err(|_| damaged("member"))?,
            name: field("name")?.to_owned(),
            token: field("token")?.to_owned(),
            token_hash: hex("token-hash")?,
            cluster_uuid: hex("cluster")?,
            incarnation: hex("incarnation")?,
            initial_members: initial_members.collect::<Result<_, _>>()?,
            started: match field("started")? {
                "yes" => true,
                "no" => false,
                _ => return Err(damaged("started")),
            },
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        let initial_members: Vec<u64> = ["a", "b", "c"]
            .map(|name| initial_member_id("kvorum", name))
            .into();
        Identity {
            member: initial_members[0],
            name: "a".into(),
            token: "kvorum".into(),
            token_hash: token_hash("kvorum", &initial_members),
            cluster_uuid: 0,
            incarnation: u128::MAX / 3,
            initial_members,
            started: true,
        }
    }

    /// The IDs that etcd 3.6 computes for `--initial-cluster infra1=…,infra2=…,infra3=…`, from its documentation and
    /// from a running etcd.
    #[test]
    fn ids_by_etcds_rule() {
        let url = |port: u16| vec![format!("http://127.0.0.1:{port}")];
        let ids = [12380, 22380, 32380].map(|port| etcd_member_id(&url(port), "etcd-cluster-1", None));
        assert_eq!(
            ids.map(|id| format!("{id:x}")),
            ["8211f1d0f64f3269", "91bc3c398fb3c146", "fd422379fda50e48"]
        );
        assert_eq!(format!("{:x}", etcd_cluster_id(&ids)), "ef37ad9dc622a7c4");
        let alone = etcd_member_id(&["http://localhost:2380".to_owned()], "etcd-cluster", None);
        assert_eq!(format!("{alone:x}"), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", etcd_cluster_id(&[alone])), "cdf818194e3a8c32");
        let two = ["http://b:1".to_owned(), "http://a:1".to_owned()];
        assert_ne!(
            etcd_member_id(&two, "", Some(1)),
            etcd_member_id(&two, "", Some(2))
        );
        assert_eq!(
            etcd_member_id(&two, "", Some(7)),
            etcd_member_id(&["http://a:1http://b:17".to_owned()], "", None)
        );
    }

    #[test]
    fn an_identity_survives_its_file() {
        let identity = identity();
        assert_eq!(Identity::parse(identity.print().as_bytes()).unwrap(), identity);
        let joined = Identity {
            initial_members: vec![],
            ..identity
        };
        assert_eq!(Identity::parse(joined.print().as_bytes()).unwrap(), joined);
    }

    #[test]
    fn every_damaged_byte_is_noticed() {
        let text = identity().print().into_bytes();
        for at in 0..text.len() - 1 {
            let mut damaged = text.clone();
            damaged[at] ^= 1;
            let read = Identity::parse(&damaged);
            // Undetected damage must not change the identity.
            assert!(read.is_err() || read.unwrap() == identity(), "byte {at}");
        }
    }

    #[test]
    fn initial_members_agree_whatever_the_order_of_their_lists() {
        let ids = identity().initial_members;
        let reversed: Vec<u64> = ids.iter().rev().copied().collect();
        assert_eq!(token_hash("kvorum", &ids), token_hash("kvorum", &reversed));
        assert_ne!(
            initial_member_id("kvorum", "ab"),
            initial_member_id("kvoruma", "b")
        );
    }
}
