//! The metadata with which a client finds the primary among several sites. It is internal to kvorum.
//!
//! A client with several endpoints sends an [`Expectation`] with each call. A site that does not meet it refuses the call before
//! executing it, and returns its [`SiteClaim`]. Other servers ignore the metadata.
//!
//! All numbers are hexadecimal, and separated by spaces.

use tonic::Status;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::Outcome;

/// The request header with an [`Expectation`].
pub const EXPECTATION: &str = "kvorum-expected-site";
/// The trailer with a [`SiteClaim`].
const CLAIM: &str = "kvorum-site-claim";
/// The trailer with [`SiteClaim::addresses`].
const ADDRESSES: &str = "kvorum-site-addresses";
/// A claim lists no more addresses, because proxies limit the size of trailers.
const ADDRESSES_MAX: usize = 64;
/// The response header of a watch with an [`Ancestry`].
const ANCESTRY: &str = "kvorum-ancestry";
/// The request header of a watch whose client reads [`STALL`]. The stream then ends when a stall begins or ends.
pub const REPORT_STALLS: &str = "kvorum-report-stalls";
/// The response header of a watch at a standby that cannot copy its primary at present. It has the reason in UTF-8.
pub const STALL: &str = "kvorum-stall-bin";
/// The trailer of a write that an old primary refuses just after a switchover. A new connection may lead to the new primary.
pub const JUST_SWITCHED: &str = "kvorum-just-switched";

/// Which site may execute a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// The primary in the reign with this ID.
    Primary(u64),
    /// Any site but a primary.
    NoPrimary,
    /// No site: each one returns its claim.
    NoSite,
}

impl Expectation {
    /// Adds the header to a request.
    pub fn add_to(self, metadata: &mut MetadataMap) {
        let value = match self {
            Expectation::NoSite => encode(&[0]),
            Expectation::Primary(reign) => encode(&[1, reign]),
            Expectation::NoPrimary => encode(&[2]),
        };
        metadata.insert(EXPECTATION, value);
    }

    /// Reads the header. No site meets an expectation that it cannot read.
    pub fn parse(value: &[u8]) -> Expectation {
        match decode(value).as_deref() {
            Some(&[1, reign]) => Expectation::Primary(reign),
            Some(&[2]) => Expectation::NoPrimary,
            _ => Expectation::NoSite,
        }
    }
}

/// The role of a site, as one of its members has applied it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteClaim {
    /// The ID of the site.
    pub site: u32,
    /// Whether the site accepts writes.
    pub is_primary: bool,
    /// Whether the member has a leader.
    pub has_leader: bool,
    /// The member's applied index, which orders the claims of one site.
    pub applied: u64,
    /// The number of the site's members.
    pub members: u64,
    /// The IDs of the reigns in the site's lineage, oldest first.
    pub reigns: Vec<u64>,
    /// The [`fingerprint`] of each client URL of the site's members.
    pub addresses: Vec<u64>,
}

impl SiteClaim {
    /// The ID of the last reign; 0 for a standby without data.
    pub fn reign(&self) -> u64 {
        self.reigns.last().copied().unwrap_or(0)
    }

    /// The retryable refusal that carries this claim.
    pub fn refusal(&self) -> Status {
        let mut numbers = vec![
            u64::from(self.site),
            u64::from(self.is_primary),
            u64::from(self.has_leader),
            self.applied,
            self.members,
        ];
        numbers.extend(&self.reigns);

        let mut status = Status::unavailable(format!(
            "kvorum: site {:08x} does not have the role that the client expected; try again",
            self.site
        ));
        status.metadata_mut().insert(CLAIM, encode(&numbers));
        if !self.addresses.is_empty() {
            let listed = &self.addresses[..self.addresses.len().min(ADDRESSES_MAX)];
            status.metadata_mut().insert(ADDRESSES, encode(listed));
        }
        Outcome::NotApplied.mark(status)
    }

    /// The claim in a refusal, if it has one.
    pub fn of(status: &Status) -> Option<SiteClaim> {
        let numbers = numbers_in(status.metadata(), CLAIM)?;
        let (&[site, is_primary, has_leader, applied, members], reigns) = numbers.split_first_chunk::<5>()?;
        Some(SiteClaim {
            site: u32::try_from(site).ok()?,
            is_primary: is_primary != 0,
            has_leader: has_leader != 0,
            applied,
            members,
            reigns: reigns.to_vec(),
            addresses: numbers_in(status.metadata(), ADDRESSES).unwrap_or_default(),
        })
    }
}

/// The FNV-1a hash of the `host:port` in a URL or an endpoint. Claims need no login, so they do not spell out addresses.
pub fn fingerprint(url: &str) -> u64 {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let bytes = address.trim_end_matches('/').bytes();
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The site IDs of the clusters that have written a store's history. A cluster that is bootstrapped or restored gets a random
/// site ID and no ancestors, whereas its cluster ID may repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ancestry(pub Vec<u64>);

impl Ancestry {
    /// Adds the header to a response, unless no site is known.
    pub fn add_to(&self, metadata: &mut MetadataMap) {
        if !self.0.is_empty() {
            metadata.insert(ANCESTRY, encode(&self.0));
        }
    }

    /// Reads the header. etcd does not send it.
    pub fn of(metadata: &MetadataMap) -> Option<Ancestry> {
        numbers_in(metadata, ANCESTRY).map(Ancestry)
    }

    /// Whether both describe the same store, perhaps at different sites.
    pub fn is_related_to(&self, other: &Ancestry) -> bool {
        self.0.iter().any(|site| other.0.contains(site))
    }
}

fn numbers_in(metadata: &MetadataMap, name: &'static str) -> Option<Vec<u64>> {
    decode(metadata.get(name)?.as_encoded_bytes())
}

fn encode(numbers: &[u64]) -> AsciiMetadataValue {
    let words: Vec<String> = numbers.iter().map(|number| format!("{number:x}")).collect();
    AsciiMetadataValue::try_from(words.join(" ")).expect("digits and spaces")
}

fn decode(value: &[u8]) -> Option<Vec<u64>> {
    let words = std::str::from_utf8(value).ok()?.split(' ');
    words.map(|word| u64::from_str_radix(word, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_and_claims_survive_their_encoding() {
        use Expectation::*;
        for expectation in [Primary(u64::MAX), NoPrimary, NoSite] {
            let mut metadata = MetadataMap::new();
            expectation.add_to(&mut metadata);
            let value = metadata.get(EXPECTATION).unwrap();
            assert_eq!(Expectation::parse(value.as_encoded_bytes()), expectation);
        }
        for malformed in ["", "1", "1 x", "1 10000000000000000", "9 9"] {
            assert_eq!(Expectation::parse(malformed.as_bytes()), NoSite);
        }

        let claim = SiteClaim {
            site: u32::MAX,
            is_primary: true,
            has_leader: false,
            applied: 77,
            members: 3,
            reigns: vec![1 << 32, u64::MAX],
            addresses: vec![fingerprint("https://A:2379/")],
        };
        assert_eq!(claim.addresses, [fingerprint("a:2379")]);
        assert_eq!(SiteClaim::of(&claim.refusal()), Some(claim));
    }
}
