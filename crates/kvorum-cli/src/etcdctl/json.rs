//! The JSON of `etcdctl`, byte for byte as Go writes it: fields in the order of their declaration, most of them omitted
//! if they are empty, and bytes in base64. Scripts cut this text with `grep` and `sed`, so the order matters.

use std::fmt::Write;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use kvorum_client::proto::etcd::{self, response_op::Response};
use kvorum_client::proto::{auth, mvcc};

/// A value that has a JSON form.
pub trait Json {
    fn write(&self, out: &mut String);

    /// Whether Go's `omitempty` omits the value.
    fn is_omitted(&self) -> bool {
        false
    }
}

/// The names and values of an object.
type Fields<'a> = [(&'a str, &'a dyn Json)];

/// JSON text.
pub struct Text(pub String);

/// An object with all of these fields.
pub fn object(fields: &Fields<'_>) -> Text {
    let mut text = String::new();
    write_object(&mut text, fields.iter());
    Text(text)
}

/// An object without its empty fields.
pub fn sparse(fields: &Fields<'_>) -> Text {
    let mut text = String::new();
    write_sparse(&mut text, fields);
    Text(text)
}

/// A response about leases. Go's client embeds the header, so its fields come first. The others are never omitted.
fn embedding(out: &mut String, header: Option<etcd::ResponseHeader>, fields: &Fields<'_>) {
    let header = header.unwrap_or_default();
    let header = header_fields(&header);
    let header = header.iter().filter(|(_, value)| !value.is_omitted());
    write_object(out, header.chain(fields));
}

fn write_sparse(out: &mut String, fields: &Fields<'_>) {
    write_object(out, fields.iter().filter(|(_, value)| !value.is_omitted()));
}

fn write_object<'a, 'b: 'a>(out: &mut String, fields: impl Iterator<Item = &'a (&'b str, &'b dyn Json)>) {
    out.push('{');
    for (at, (name, value)) in fields.enumerate() {
        out.push_str(if at == 0 { "\"" } else { ",\"" });
        out.push_str(name);
        out.push_str("\":");
        value.write(out);
    }
    out.push('}');
}

/// A list that is `null` if it is empty, like a slice that Go never filled.
pub fn or_null<T>(list: &[T]) -> Option<&[T]> {
    Some(list).filter(|list| !list.is_empty())
}

impl Json for Text {
    fn write(&self, out: &mut String) {
        out.push_str(&self.0);
    }
}

macro_rules! scalars {
    ($($scalar:ty)*) => {$(
        impl Json for $scalar {
            fn write(&self, out: &mut String) {
                write!(out, "{self}").expect("a string takes any text");
            }

            fn is_omitted(&self) -> bool {
                *self == <$scalar>::default()
            }
        }
    )*};
}
scalars!(bool i32 u32 i64 u64);

impl Json for String {
    fn write(&self, out: &mut String) {
        // Go also escapes what has a meaning in HTML and JavaScript.
        for c in serde_json::Value::from(self.as_str()).to_string().chars() {
            match c {
                '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    out.push_str(&format!("\\u{:04x}", u32::from(c)))
                }
                c => out.push(c),
            }
        }
    }

    fn is_omitted(&self) -> bool {
        self.is_empty()
    }
}

impl Json for Bytes {
    fn write(&self, out: &mut String) {
        out.push('"');
        BASE64.encode_string(self, out);
        out.push('"');
    }

    fn is_omitted(&self) -> bool {
        self.is_empty()
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, out: &mut String) {
        match self {
            Some(value) => value.write(out),
            None => out.push_str("null"),
        }
    }

    fn is_omitted(&self) -> bool {
        self.is_none()
    }
}

impl<T: Json> Json for &[T] {
    fn write(&self, out: &mut String) {
        out.push('[');
        for (at, item) in self.iter().enumerate() {
            out.push_str(if at == 0 { "" } else { "," });
            item.write(out);
        }
        out.push(']');
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, out: &mut String) {
        self.as_slice().write(out);
    }

    fn is_omitted(&self) -> bool {
        self.is_empty()
    }
}

/// Lists the fields of messages. A field has its name in Rust unless another one follows `as`.
macro_rules! messages {
    ($($message:ty { $($field:ident $(as $name:literal)?),* })*) => {$(
        impl Json for $message {
            fn write(&self, out: &mut String) {
                write_sparse(out, &[$(([$($name,)? stringify!($field)][0], &self.$field)),*]);
            }
        }
    )*};
}

messages! {
    mvcc::KeyValue { key, create_revision, mod_revision, version, value, lease }
    mvcc::Event { r#type as "type", kv, prev_kv }
    etcd::RangeResponse { header, kvs, more, count }
    etcd::PutResponse { header, prev_kv }
    etcd::DeleteRangeResponse { header, deleted, prev_kvs }
    etcd::TxnResponse { header, succeeded, responses }
    etcd::LeaseRevokeResponse { header }
    etcd::LeaseStatus { id }
    etcd::Member {
        id as "ID", name, peer_ur_ls as "peerURLs", client_ur_ls as "clientURLs", is_learner as "isLearner"
    }
    etcd::MemberListResponse { header, members }
    etcd::MemberAddResponse { header, member, members }
    etcd::MemberRemoveResponse { header, members }
    etcd::MemberUpdateResponse { header, members }
    etcd::MemberPromoteResponse { header, members }
    etcd::MoveLeaderResponse { header }
    etcd::DowngradeResponse { header, version }
    etcd::AlarmMember { member_id as "memberID", alarm }
    etcd::AlarmResponse { header, alarms }
    etcd::HashKvResponse { header, hash, compact_revision, hash_revision }
    etcd::DowngradeInfo { enabled, target_version as "targetVersion" }
    etcd::StatusResponse {
        header, version, db_size as "dbSize", leader, raft_index as "raftIndex", raft_term as "raftTerm",
        raft_applied_index as "raftAppliedIndex", errors, db_size_in_use as "dbSizeInUse", is_learner as "isLearner",
        storage_version as "storageVersion", db_size_quota as "dbSizeQuota", downgrade_info as "downgradeInfo"
    }
    etcd::AuthStatusResponse { header, enabled, auth_revision as "authRevision" }
    etcd::AuthUserAddResponse { header }
    etcd::AuthUserGetResponse { header, roles }
    etcd::AuthUserListResponse { header, users }
    etcd::AuthUserDeleteResponse { header }
    etcd::AuthUserChangePasswordResponse { header }
    etcd::AuthUserGrantRoleResponse { header }
    etcd::AuthUserRevokeRoleResponse { header }
    auth::Permission { perm_type as "permType", key, range_end }
    etcd::AuthRoleAddResponse { header }
    etcd::AuthRoleGetResponse { header, perm }
    etcd::AuthRoleListResponse { header, roles }
    etcd::AuthRoleDeleteResponse { header }
    etcd::AuthRoleGrantPermissionResponse { header }
    etcd::AuthRoleRevokePermissionResponse { header }
}

fn header_fields(header: &etcd::ResponseHeader) -> [(&str, &dyn Json); 4] {
    [
        ("cluster_id", &header.cluster_id),
        ("member_id", &header.member_id),
        ("revision", &header.revision),
        ("raft_term", &header.raft_term),
    ]
}

impl Json for etcd::ResponseHeader {
    fn write(&self, out: &mut String) {
        write_sparse(out, &header_fields(self));
    }
}

impl Json for etcd::ResponseOp {
    fn write(&self, out: &mut String) {
        let response = match &self.response {
            Some(Response::ResponseRange(range)) => object(&[("response_range", range)]),
            Some(Response::ResponsePut(put)) => object(&[("response_put", put)]),
            Some(Response::ResponseDeleteRange(delete)) => object(&[("response_delete_range", delete)]),
            Some(Response::ResponseTxn(txn)) => object(&[("response_txn", txn)]),
            None => object(&[]),
        };
        object(&[("Response", &response)]).write(out);
    }
}

impl Json for etcd::WatchResponse {
    fn write(&self, out: &mut String) {
        let fields: &Fields<'_> = &[
            ("Header", &self.header),
            ("Events", &or_null(&self.events)),
            ("CompactRevision", &self.compact_revision),
            ("Canceled", &self.canceled),
            ("Created", &self.created),
            ("CancelReason", &self.cancel_reason),
        ];
        write_object(out, fields.iter());
    }
}

impl Json for etcd::LeaseGrantResponse {
    fn write(&self, out: &mut String) {
        embedding(
            out,
            self.header,
            &[("ID", &self.id), ("TTL", &self.ttl), ("Error", &self.error)],
        );
    }
}

impl Json for etcd::LeaseKeepAliveResponse {
    fn write(&self, out: &mut String) {
        embedding(out, self.header, &[("ID", &self.id), ("TTL", &self.ttl)]);
    }
}

impl Json for etcd::LeaseTimeToLiveResponse {
    fn write(&self, out: &mut String) {
        let fields: &Fields<'_> = &[
            ("id", &self.id),
            ("ttl", &self.ttl),
            ("granted-ttl", &self.granted_ttl),
            ("keys", &or_null(&self.keys)),
        ];
        embedding(out, self.header, fields);
    }
}

impl Json for etcd::LeaseLeasesResponse {
    fn write(&self, out: &mut String) {
        embedding(out, self.header, &[("leases", &self.leases)]);
    }
}

/// A response about members as `--hex` prints it: the IDs are hexadecimal strings. `added` is the new member.
pub fn hex_members(
    header: Option<etcd::ResponseHeader>,
    added: Option<&etcd::Member>,
    members: &[etcd::Member],
) -> Text {
    let member = |member: &etcd::Member| {
        sparse(&[
            ("ID", &format!("{:x}", member.id)),
            ("name", &member.name),
            ("peerURLs", &member.peer_ur_ls),
            ("clientURLs", &member.client_ur_ls),
            ("isLearner", &member.is_learner),
        ])
    };
    let header = header.unwrap_or_default();
    let header = sparse(&[
        ("cluster_id", &format!("{:x}", header.cluster_id)),
        ("member_id", &format!("{:x}", header.member_id)),
        ("revision", &header.revision),
        ("raft_term", &header.raft_term),
    ]);
    let members: Vec<Text> = members.iter().map(member).collect();
    sparse(&[
        ("header", &header),
        ("member", &added.map(member)),
        ("members", &members),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order_and_empty_ones_are_omitted() {
        let kv = mvcc::KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 1,
            ..Default::default()
        };
        let range = etcd::RangeResponse {
            header: Some(etcd::ResponseHeader::default()),
            kvs: vec![kv],
            more: false,
            count: 1,
        };
        let expected = r#"{"z":{"header":{},"kvs":[{"key":"aw==","create_revision":2,"mod_revision":3,"version":1}],"count":1},"a":"\u003c\"\n"}"#;
        assert_eq!(object(&[("z", &range), ("a", &"<\"\n".to_owned())]).0, expected);
    }
}
