//! Computes member and cluster IDs exactly as etcd does, because tools print and compare these IDs.

use sha1::Digest;

/// etcd's ID of a member: the first 8 bytes of a SHA-1, or 1 if these bytes are 0.
///
/// The hash covers the sorted peer URLs, `token`, and `added_at_s` as decimal text.
///
/// - For an initial member, pass the cluster token and `None`.
/// - For a member added later, pass an empty token and the current Unix time in seconds.
pub fn etcd_member_id(peer_urls: &[String], token: &str, added_at_s: Option<u64>) -> u64 {
    let mut urls = peer_urls.to_vec();
    urls.sort();
    let time = added_at_s.map_or(String::new(), |seconds| seconds.to_string());
    first_8(&sha1::Sha1::digest(
        [urls.concat().as_str(), token, &time].concat(),
    ))
    .max(1)
}

/// etcd's ID of a cluster: the first 8 bytes of a SHA-1. The hash covers the sorted IDs of the initial members, 8 bytes
/// each, in big-endian byte order.
pub fn etcd_cluster_id(initial_members: &[u64]) -> u64 {
    let mut initial_members = initial_members.to_vec();
    initial_members.sort_unstable();
    let bytes: Vec<u8> = initial_members.iter().flat_map(|id| id.to_be_bytes()).collect();
    first_8(&sha1::Sha1::digest(bytes))
}

/// The first 8 bytes of a hash, as a big-endian integer.
pub fn first_8(hash: &[u8]) -> u64 {
    u64::from_be_bytes(hash[..8].try_into().expect("a SHA has at least 20 bytes"))
}
