//! The keys that the caller's roles permit. etcd's API refuses a whole range for one key that is not permitted, so commands
//! that list keys read the permitted parts one by one. The members still check each request.

use bytes::Bytes;
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::proto::{etcd, v1};
use kvorum_client::{Client, Error, ErrorKind};

/// The note of a command that has left keys out.
pub const RESTRICTED: &str = "this covers only the keys that you may read";

/// `key` and `range_end`, as in etcd's requests.
pub type Range = (Bytes, Bytes);

/// Warns if the key or prefix of a new permission looks like a pattern.
pub fn warn_of_wildcard(key: &[u8]) {
    if let Some(prefix) = key.strip_suffix(b"*") {
        let [key, prefix] = [key, prefix].map(crate::escape::line);
        eprintln!(
            "warning: the * in the permission for '{key}' is no wildcard, and matches only itself; grant the prefix '{prefix}' instead"
        );
    }
}

/// Where an interval ends. The order is that of the keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Never,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    start: Bytes,
    end: End,
}

impl Interval {
    fn of((key, range_end): &Range) -> Interval {
        let end = match &range_end[..] {
            [] => End::Before([&key[..], &[0]].concat().into()),
            [0] => End::Never,
            _ => End::Before(range_end.clone()),
        };
        Interval {
            start: key.clone(),
            end,
        }
    }

    fn is_empty(&self) -> bool {
        self.end <= End::Before(self.start.clone())
    }

    fn into_range(self) -> Range {
        match self.end {
            End::Before(end) => (self.start, end),
            End::Never => (self.start, Bytes::from_static(&[0])),
        }
    }
}

/// A set of keys. Its intervals ascend, and neither overlap nor touch.
#[derive(Clone, Debug)]
pub struct Permitted(Vec<Interval>);

impl Permitted {
    /// The keys to which the caller has `access`. `None` if it may do everything.
    ///
    /// # Errors
    /// A request fails. etcd does not tell callers their name, and fails as [`ErrorKind::Unsupported`].
    pub async fn of_caller(client: &Client, access: Type) -> Result<Option<Permitted>, Error> {
        let caller = client.inspect().permits(v1::PermitsRequest::default()).await?;
        if caller.is_admin || !caller.is_auth_enabled {
            return Ok(None);
        }
        let user = client
            .user_get(etcd::AuthUserGetRequest { name: caller.user })
            .await?;
        let mut ranges = Vec::new();
        for role in user.roles {
            let all = client.role_get(etcd::AuthRoleGetRequest { role }).await?.perm;
            let granted = all
                .into_iter()
                .filter(|granted| [access, Type::Readwrite].contains(&granted.perm_type()));
            ranges.extend(granted.map(|granted| (granted.key, granted.range_end)));
        }
        Ok(Some(Permitted::union(&ranges)))
    }

    fn union(ranges: &[Range]) -> Permitted {
        let mut sorted: Vec<Interval> = ranges.iter().map(Interval::of).collect();
        sorted.sort_unstable();
        let mut merged: Vec<Interval> = Vec::new();
        for next in sorted.into_iter().filter(|interval| !interval.is_empty()) {
            match merged.last_mut() {
                Some(last) if End::Before(next.start.clone()) <= last.end => {
                    last.end = next.end.max(last.end.clone())
                }
                _ => merged.push(next),
            }
        }
        Permitted(merged)
    }

    /// Whether the key is in the set.
    pub fn contains(&self, key: &Bytes) -> bool {
        let after = self.0.partition_point(|interval| interval.start <= *key);
        after > 0 && End::Before(key.clone()) < self.0[after - 1].end
    }

    /// Whether all keys of the range are in the set.
    pub fn covers(&self, range: &Range) -> bool {
        self.parts_of(range) == [Interval::of(range).into_range()]
    }

    /// The parts of a range that are in the set, in the order of their keys.
    fn parts_of(&self, range: &Range) -> Vec<Range> {
        let wanted = Interval::of(range);
        let parts = self.0.iter().map(|own| Interval {
            start: (&own.start).max(&wanted.start).clone(),
            end: (&own.end).min(&wanted.end).clone(),
        });
        parts
            .filter(|part| !part.is_empty())
            .map(Interval::into_range)
            .collect()
    }
}

/// The parts of a range that the caller may read, after the read of the whole range has failed with `refusal`. There is at
/// least one.
///
/// # Errors
/// `refusal`, if it has another reason or no part may be read.
pub async fn readable_parts(client: &Client, range: &Range, refusal: Error) -> Result<Vec<Range>, Error> {
    if refusal.kind() != ErrorKind::PermissionDenied || range.1.is_empty() {
        return Err(refusal);
    }
    let Ok(Some(readable)) = Permitted::of_caller(client, Type::Read).await else {
        return Err(refusal);
    };
    Some(readable.parts_of(range))
        .filter(|parts| !parts.is_empty())
        .ok_or(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> Range {
        (key.into(), end.into())
    }

    #[test]
    fn permissions_that_overlap_give_each_key_once_and_in_order() {
        let granted = [
            ("x", "\0"),
            ("c", "e"),
            ("b", "d"),
            ("c", ""),
            ("e", "f"),
            ("k", ""),
            ("n", "m"),
        ];
        let permitted = Permitted::union(&granted.map(|(key, end)| range(key, end)));
        assert_eq!(
            permitted.parts_of(&range("\0", "\0")),
            [range("b", "f"), range("k", "k\0"), range("x", "\0")]
        );
        assert_eq!(permitted.parts_of(&range("d", "k")), [range("d", "f")]);
        assert!(permitted.parts_of(&range("f", "k")).is_empty());
        assert!(permitted.covers(&range("b", "f")) && !permitted.covers(&range("a", "c")));
        let contained = ["a", "b", "f", "k", "k0", "z"].map(|key| permitted.contains(&key.into()));
        assert_eq!(contained, [false, true, false, true, false, true]);
    }
}
