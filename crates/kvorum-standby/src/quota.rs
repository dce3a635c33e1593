//! Decides whether the source's quota endangers the fence. No IO.
//!
//! etcd 3.4 and 3.5 obey only the alarm that was raised last. A put that would pass a member's quota raises NOSPACE, also behind the
//! fence. From then on, etcd accepts deletions and expires leases.

use crate::Failure;

/// The most that one request counts against the quota with etcd's default limits: a gRPC message of 2 MiB, and 256 bytes for each of
/// 128 puts. etcd does not publish its limits.
const REQUEST_BYTES_MAX: i64 = (2 << 20) + 128 * 256;

/// Whether NOSPACE replaces the fence in this version of etcd.
pub(crate) fn has_weak_fence(version: &str) -> bool {
    version.starts_with("3.4.") || version.starts_with("3.5.")
}

/// The database of one member of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    pub member: u64,
    pub version: String,
    pub used_bytes: i64,
    /// Negative for none.
    pub quota_bytes: i64,
}

impl Space {
    /// Reads etcd's `/metrics`, the only place where 3.4 and 3.5 tell their quota.
    pub fn from_metrics(text: &str) -> Option<Space> {
        let after = |start: &str| text.lines().find_map(|line| line.strip_prefix(start));
        let label = |start: &str| after(start)?.split('"').nth(1);
        let number = |start: &str| Some(after(start)?.parse::<f64>().ok()? as i64);
        Some(Space {
            member: u64::from_str_radix(label("etcd_server_id{")?, 16).ok()?,
            version: label("etcd_server_version{")?.to_owned(),
            used_bytes: number("etcd_mvcc_db_total_size_in_bytes ")?,
            quota_bytes: number("etcd_server_quota_backend_bytes ")?,
        })
    }

    /// Fails if one request to this member could lift the fence.
    pub fn check(&self) -> Result<(), Failure> {
        let Space {
            member,
            version,
            used_bytes,
            quota_bytes,
        } = self;
        let has_room = *quota_bytes < 0 || used_bytes.saturating_add(REQUEST_BYTES_MAX) < *quota_bytes;
        if has_room || !has_weak_fence(version) {
            return Ok(());
        }
        Err(Failure::Trouble(format!(
            "etcd's member {member:x} is within one request of its quota ({used_bytes} of {quota_bytes} bytes), and etcd {version} \
             takes writes again when it raises NOSPACE; compact and defragment etcd, or raise its --quota-backend-bytes"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(version: &str, used_bytes: i64, quota: &str) -> bool {
        let metrics = format!(
            "etcd_mvcc_db_total_size_in_bytes {used_bytes}\netcd_server_id{{server_id=\"8e\"}} 1\n\
             etcd_server_quota_backend_bytes {quota}\netcd_server_version{{server_version=\"{version}\"}} 1\n"
        );
        Space::from_metrics(&metrics)
            .expect("all four are there")
            .check()
            .is_err()
    }

    #[test]
    fn old_etcd_needs_room_for_one_request() {
        let limit = 10_000_000 - REQUEST_BYTES_MAX;
        assert!(is_refused("3.4.23", limit, "1e+07"));
        assert!(is_refused("3.5.21", limit, "1e+07"));
        assert!(!is_refused("3.5.21", limit - 1, "1e+07"));
        assert!(!is_refused("3.5.21", limit, "-1"));
        assert!(!is_refused("3.6.0", limit, "1e+07"));
        assert_eq!(Space::from_metrics("404 page not found"), None);
    }
}
