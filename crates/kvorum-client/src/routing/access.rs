//! Which of several sites a method needs.

/// What a call needs from the site that executes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The primary, or a standby while no primary responds.
    Read,
    /// The primary, and only while no other site claims that role.
    Write,
    /// The call administers one cluster, so all endpoints must belong to one site.
    OneSite,
    /// Members send the call, and choose its site themselves.
    Direct,
}

/// Prefixes of paths. The first match counts.
const EXCEPTIONS: &[(&str, Access)] = &[
    ("/etcdserverpb.Cluster/MemberList", Access::Read),
    ("/etcdserverpb.Cluster/", Access::OneSite),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Access::Write),
    ("/etcdserverpb.Maintenance/Alarm", Access::OneSite),
    ("/etcdserverpb.Maintenance/Defragment", Access::OneSite),
    ("/etcdserverpb.Maintenance/Downgrade", Access::OneSite),
    ("/etcdserverpb.Maintenance/MoveLeader", Access::OneSite),
    ("/kvorum.v1.Discovery/Found", Access::Direct),
    ("/kvorum.v1.Discovery/", Access::OneSite),
    ("/kvorum.v1.Follow/", Access::OneSite),
    ("/kvorum.v1.Kvorum/Join", Access::OneSite),
    ("/kvorum.v1.Kvorum/Member", Access::OneSite),
    ("/kvorum.v1.Kvorum/RegisterSession", Access::Write),
    ("/kvorum.v1.Kvorum/TransferLeadership", Access::OneSite),
    ("/kvorum.v1.Replication/", Access::Direct),
    ("/kvorum.v1.Site/Change", Access::OneSite),
    ("/kvorum.v1.Upgrade/", Access::OneSite),
];

impl Access {
    /// The access of the method at `path`. Most methods have the `usual` one of a read or a write.
    pub(crate) fn of(path: &str, usual: Access) -> Access {
        if path.starts_with("/etcdserverpb.KV/") {
            return usual;
        }
        let exception = EXCEPTIONS.iter().find(|(prefix, _)| path.starts_with(prefix));
        exception.map_or(usual, |(_, access)| *access)
    }
}
