//! The output format `fields`: one line `"Name" : value` for each field.

use std::io::Write;

use kvorum_cli::etcdctl::Writer;
use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::response_op::Response;

use crate::etcdctl::print::Format;
use crate::etcdctl::{Failed, go};

/// A response that may have the format `fields`.
pub trait Fields {
    fn fields(&self, _out: &mut Writer) -> Result<(), Failed> {
        Err(Format::Fields.unsupported())
    }
}

/// Lists responses, each with the statements that print what follows its header.
macro_rules! responses {
    ($($($response:ident)|+ => |$it:ident, $out:ident| $body:block)*) => {$($(
        impl Fields for etcd::$response {
            fn fields(&self, $out: &mut Writer) -> Result<(), Failed> {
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
        out.kv_fields("Prev", put.prev_kv.as_slice())?;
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
        out.event_fields(&watch.events)?;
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
