//! The output format `fields`: one line `"Name" : value` for each field.

use std::fmt::Display;
use std::io::{self, Write};

use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::response_op::Response;
use kvorum_client::proto::mvcc::KeyValue;

use crate::etcdctl::print::{Format, Printer};
use crate::etcdctl::{Failed, go};

/// A response that may have the format `fields`.
pub trait Fields {
    fn fields(&self, _out: &mut Printer) -> Result<(), Failed> {
        Err(Format::Fields.unsupported())
    }
}

impl Printer {
    pub fn field(&mut self, name: &str, value: impl Display) -> io::Result<()> {
        writeln!(self, "\"{name}\" : {value}")
    }

    pub fn quoted_field(&mut self, name: &str, value: impl AsRef<[u8]>) -> io::Result<()> {
        self.field(name, go::quoted(value.as_ref()))
    }

    /// The ID of a member or a cluster.
    fn id_field(&mut self, name: &str, id: u64) -> io::Result<()> {
        match self.hex {
            true => self.field(name, format_args!("{id:x}")),
            false => self.field(name, id),
        }
    }

    fn lease_field(&mut self, name: &str, id: i64) -> io::Result<()> {
        match self.hex {
            true => self.field(name, go::lease(id)),
            false => self.field(name, id),
        }
    }

    fn kv_fields<'a>(&mut self, prefix: &str, kvs: impl IntoIterator<Item = &'a KeyValue>) -> io::Result<()> {
        let [key, create, modify, version, value, lease] = [
            "Key",
            "CreateRevision",
            "ModRevision",
            "Version",
            "Value",
            "Lease",
        ]
        .map(|name| format!("{prefix}{name}"));
        for kv in kvs {
            self.quoted_field(&key, &kv.key)?;
            self.field(&create, kv.create_revision)?;
            self.field(&modify, kv.mod_revision)?;
            self.field(&version, kv.version)?;
            self.quoted_field(&value, &kv.value)?;
            self.lease_field(&lease, kv.lease)?;
        }
        Ok(())
    }

    pub fn header_fields(&mut self, header: Option<etcd::ResponseHeader>) -> io::Result<()> {
        let header = header.unwrap_or_default();
        self.id_field("ClusterID", header.cluster_id)?;
        self.id_field("MemberID", header.member_id)?;
        if header.revision > 0 {
            self.field("Revision", header.revision)?;
        }
        self.field("RaftTerm", header.raft_term)
    }
}

/// Lists responses, each with the statements that print what follows its header.
macro_rules! responses {
    ($($($response:ident)|+ => |$it:ident, $out:ident| $body:block)*) => {$($(
        impl Fields for etcd::$response {
            fn fields(&self, $out: &mut Printer) -> Result<(), Failed> {
                let $it = self;
                $out.header_fields($it.header)?;
                $body
                Ok(())
            }
        }
    )+)*};
}

responses! {
    RangeResponse => |range, out| {
        out.kv_fields("", &range.kvs)?;
        out.field("More", range.more)?;
        out.field("Count", range.count)?;
    }
    PutResponse => |put, out| {
        out.kv_fields("Prev", &put.prev_kv)?;
    }
    DeleteRangeResponse => |delete, out| {
        out.field("Deleted", delete.deleted)?;
        out.kv_fields("Prev", &delete.prev_kvs)?;
    }
    TxnResponse => |txn, out| {
        out.field("Succeeded", txn.succeeded)?;
        for response in txn.responses.iter().flat_map(|operation| &operation.response) {
            match response {
                Response::ResponseRange(range) => range.fields(out)?,
                Response::ResponsePut(put) => put.fields(out)?,
                Response::ResponseDeleteRange(delete) => delete.fields(out)?,
                Response::ResponseTxn(txn) => txn.fields(out)?,
            }
        }
    }
    WatchResponse => |watch, out| {
        for event in &watch.events {
            out.field("Type", event.r#type().as_str_name())?;
            out.kv_fields("Prev", &event.prev_kv)?;
            out.kv_fields("", &event.kv)?;
        }
    }
    LeaseGrantResponse | LeaseKeepAliveResponse => |lease, out| {
        out.lease_field("ID", lease.id)?;
        out.field("TTL", lease.ttl)?;
    }
    LeaseTimeToLiveResponse => |lease, out| {
        out.lease_field("ID", lease.id)?;
        out.field("TTL", lease.ttl)?;
        out.field("GrantedTTL", lease.granted_ttl)?;
        lease.keys.iter().try_for_each(|key| out.quoted_field("Key", key))?;
    }
    LeaseLeasesResponse => |list, out| {
        list.leases.iter().try_for_each(|lease| out.lease_field("ID", lease.id))?;
    }
    MemberListResponse => |list, out| {
        for member in &list.members {
            out.id_field("ID", member.id)?;
            out.quoted_field("Name", &member.name)?;
            member.peer_ur_ls.iter().try_for_each(|url| out.quoted_field("PeerURL", url))?;
            member.client_ur_ls.iter().try_for_each(|url| out.quoted_field("ClientURL", url))?;
            out.field("IsLearner", member.is_learner)?;
            writeln!(out)?;
        }
    }
    AlarmResponse => |list, out| {
        for alarm in &list.alarms {
            out.id_field("MemberID", alarm.member_id)?;
            out.field("AlarmType", alarm.alarm().as_str_name())?;
            writeln!(out)?;
        }
    }
    AuthRoleGetResponse => |role, out| {
        for permission in &role.perm {
            // etcdctl prints two spaces before this value.
            out.field("PermType", format_args!(" {}", permission.perm_type().as_str_name()))?;
            out.quoted_field("Key", &permission.key)?;
            out.quoted_field("RangeEnd", &permission.range_end)?;
        }
    }
    AuthRoleListResponse => |list, out| {
        let roles = list.roles.iter().map(|role| format!(" {}", go::quoted(role.as_bytes())));
        writeln!(out, "\"Roles\" :{}", roles.collect::<String>())?;
    }
    LeaseRevokeResponse
    | AuthRoleAddResponse | AuthRoleDeleteResponse | AuthRoleGrantPermissionResponse | AuthRoleRevokePermissionResponse
    | AuthUserAddResponse | AuthUserDeleteResponse | AuthUserChangePasswordResponse
    | AuthUserGrantRoleResponse | AuthUserRevokeRoleResponse => |response, out| {}
}

// etcdctl cannot print these responses as fields.
impl Fields for etcd::MemberAddResponse {}
impl Fields for etcd::MemberRemoveResponse {}
impl Fields for etcd::MemberUpdateResponse {}
impl Fields for etcd::MemberPromoteResponse {}
impl Fields for etcd::MoveLeaderResponse {}
impl Fields for etcd::DowngradeResponse {}
impl Fields for etcd::AuthStatusResponse {}
impl Fields for etcd::AuthUserGetResponse {}
impl Fields for etcd::AuthUserListResponse {}
