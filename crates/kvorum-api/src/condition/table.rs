//! The table of conditions. A check that gives only one reason gives that of the first row.

use kvorum_model::Alarm;
use kvorum_proto::kvorum::v1::finding::Severity;

use super::Check::{
    Corruption, EtcdStatus, Grpc, Health, LinearizableRead, LocalHealth, LocalRead, Status, Supervisor,
    TrialRead,
};
use super::{Row, Scope};

/// Defines the enum together with its list and its rows, so that nothing can miss a condition.
macro_rules! conditions {
    ($($(#[$doc:meta])* $condition:ident => $row:expr,)*) => {
        /// Something that is wrong with a running member.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Condition {
            $($(#[$doc])* $condition,)*
        }

        impl Condition {
            /// All conditions, in the order of the table.
            pub fn all() -> impl Iterator<Item = Condition> {
                [$(Condition::$condition),*].into_iter()
            }

            /// What follows from this condition.
            pub fn row(self) -> Row {
                match self {
                    $(Condition::$condition => $row,)*
                }
            }
        }
    };
}

/// Unless its row says more, a condition fails no check, and gets a finding of its name and the general alert.
fn warning(name: &'static str) -> Row {
    Row {
        name,
        fails: &[],
        alarm: None,
        refusing: None,
        alert: Some("KvorumMemberCondition"),
        reads_disk: false,
        scope: Scope::Member,
        code: name,
        severity: Severity::Warning,
        problem: "{member} is degraded.",
        cause: "It reports: {report}.",
        advice: "Read its log.",
        command: "kvorum status",
    }
}

fn critical(name: &'static str) -> Row {
    Row {
        severity: Severity::Critical,
        ..warning(name)
    }
}

conditions! {
    /// Its files were deleted or replaced while it ran. It serves only its status and snapshots.
    FilesLost => Row {
        fails: &[Health, LocalHealth, Corruption, LocalRead, LinearizableRead, Grpc, EtcdStatus, Supervisor, Status],
        refusing: Some("files-lost"),
        alert: Some("KvorumMemberRefusing"),
        problem: "Files of {member} were deleted or replaced, so it no longer takes part in its cluster.",
        advice: "Save a snapshot from its endpoint to another disk, and find what changed the files. If other members have a quorum, replace this one. Otherwise restore the snapshot.",
        command: "kvorum snapshot save FILE --allow-stale --endpoints ENDPOINT",
        ..critical("files-lost")
    },
    /// Its store is damaged.
    Damaged => Row {
        fails: &[Health, LocalHealth, Corruption, LocalRead, LinearizableRead, Grpc, Supervisor],
        refusing: Some("damaged"),
        alert: Some("KvorumStoreDamaged"),
        problem: "{member} has a damaged store, and serves no requests.",
        advice: "It rebuilds the store by itself unless it reports an obstacle. Check its disk afterwards.",
        ..critical("damaged")
    },
    /// It reaches no majority.
    CutOff => Row {
        fails: &[TrialRead, Supervisor, Status],
        refusing: Some("cut-off"),
        alert: Some("KvorumMemberNotReady"),
        problem: "{member} cannot reach a quorum, and serves only local reads.",
        advice: "Check the network between it and the other members, in both directions.",
        ..critical("cut-off")
    },
    /// It has met a peer with other committed entries, and the two refuse each other. The side with a majority goes on serving.
    OtherHistory => Row {
        fails: &[Status],
        refusing: Some("other-history"),
        alert: Some("KvorumMemberRefusing"),
        problem: "The logs of {member} and another member have diverged.",
        cause: "A member was started on an old copy of its data, or with --force-new-cluster while other members kept running. Each side may have writes that the other lacks.",
        advice: "Choose one side. {member} reports: {report}.",
        ..critical("other-history")
    },
    /// Its disk is full, or has only the reserve left. It stays ready, because deletions must reach it.
    DiskFull => Row {
        fails: &[Health, LocalHealth, EtcdStatus],
        alarm: Some(Alarm::NoSpace),
        refusing: Some("disk-full"),
        alert: Some("KvorumDiskFull"),
        problem: "{member} has a full disk.",
        advice: "Free space as the member advises. Writes then resume by themselves.",
        command: "kvorum du",
        ..critical("disk-full")
    },
    /// It leads, and each majority has a member with a full disk. The checks fail on those members.
    MajorityFull => Row {
        refusing: Some("majority-full"),
        alert: Some("KvorumMemberRefusing"),
        problem: "{member} refuses writes, because the disks of other members are full.",
        advice: "Delete keys and run `kvorum compact REVISION`, or add space. Writes resume by themselves.",
        command: "kvorum du",
        ..critical("majority-full")
    },
    /// Its store has reached the quota.
    Quota => Row {
        fails: &[Health, LocalHealth, EtcdStatus],
        alarm: Some(Alarm::NoSpace),
        refusing: Some("quota"),
        alert: Some("KvorumMemberRefusing"),
        problem: "{member} has reached its quota.",
        advice: "Delete keys, then run `kvorum compact REVISION` and `kvorum defrag`; or run `kvorum settings set quota SIZE`.",
        command: "kvorum du",
        ..critical("quota")
    },
    /// It has reached the quota with etcd's flags. As in etcd, the checks pass until a refused write raises the alarm.
    QuotaBeforeAlarm => Row {
        name: "quota-before-alarm",
        fails: &[],
        alarm: None,
        ..Condition::Quota.row()
    },
    /// The alarm NOSPACE is active.
    NoSpaceAlarm => Row {
        fails: &[Health, LocalHealth, EtcdStatus],
        alarm: Some(Alarm::NoSpace),
        refusing: Some("alarm"),
        alert: Some("KvorumMemberRefusing"),
        scope: Scope::Cluster,
        code: "alarm",
        problem: "The alarm NOSPACE is active, so all members refuse writes.",
        cause: "The cluster has {details}.",
        advice: "Delete keys, run `kvorum compact REVISION` and `kvorum defrag`, and then `kvorum alarm disarm`.",
        command: "kvorum du",
        ..critical("alarm-nospace")
    },
    /// The alarm CORRUPT is active.
    CorruptAlarm => Row {
        name: "alarm-corrupt",
        fails: &[Health, LocalHealth, Corruption, EtcdStatus],
        alarm: Some(Alarm::Corrupt),
        problem: "The alarm CORRUPT is active, so all members refuse reads and writes.",
        advice: "Replace that member, and then run `kvorum alarm disarm`.",
        command: "kvorum alarm list",
        ..Condition::NoSpaceAlarm.row()
    },
    /// A peer has applied the same entries with another result.
    DigestDiffers => Row {
        fails: &[Corruption, Status],
        problem: "The data of {member} differs from that of another member.",
        advice: "A member whose data differs from the majority's stops by itself. Keep its directory, check its disk and memory, and run `kvorum member replace NAME` for it.",
        ..critical("digest-differs")
    },
    /// It knows no leader.
    NoLeader => Row {
        fails: &[Health, TrialRead, EtcdStatus, Supervisor],
        alert: Some("KvorumNoLeader"),
        scope: Scope::Election,
        ..critical("no-leader")
    },
    /// It has not caught up since its start, or since a rebuild.
    CatchingUp => Row {
        fails: &[TrialRead, Supervisor],
        refusing: Some("catching-up"),
        alert: Some("KvorumMemberNotReady"),
        problem: "{member} serves no requests until it has caught up.",
        advice: "Wait. If the number of applied entries does not grow, read its log.",
        ..warning("catching-up")
    },
    /// It cannot write the audit log, and must not serve without it.
    AuditFailing => Row {
        refusing: Some("audit-failing"),
        alert: Some("KvorumMemberRefusing"),
        problem: "{member} cannot write its audit log.",
        advice: "Its log has the error. Check the disk and the permissions of --audit-log.",
        ..critical("audit-failing")
    },
    /// Its cluster is a standby of etcd, and can no longer copy it.
    StandbyStopped => Row {
        fails: &[Health, LinearizableRead, Status],
        refusing: Some("standby-stopped"),
        alert: Some("KvorumMemberRefusing"),
        scope: Scope::Cluster,
        problem: "This standby no longer copies its primary, and refuses linearizable reads.",
        advice: "Save a snapshot: it may have writes that the primary has lost. Then create a new standby.",
        ..critical("standby-stopped")
    },
    /// Its cluster is a standby of another site, and can no longer copy it. It stays ready, because the commands that repair it must reach it.
    SiteStopped => Row {
        name: "site-stopped",
        fails: &[Health, Status],
        advice: "Save a snapshot: it may have writes that the primary has lost. Then run `kvorum standby rejoin`.",
        ..Condition::StandbyStopped.row()
    },
    /// Another site has replaced its cluster. Its supervisor still sees it start, because the commands that repair it need it running.
    SiteFenced => Row {
        fails: &[Health, LinearizableRead, Grpc, Status],
        alert: Some("KvorumSiteFenced"),
        scope: Scope::Cluster,
        problem: "This cluster is fenced, and takes no writes.",
        cause: "It was {details}.",
        advice: "Move the clients. Export the changes that you need, and then run `kvorum standby rejoin`.",
        command: "kvorum standby changes",
        ..critical("site-fenced")
    },
    /// An object of the backup is damaged or missing.
    BackupDamaged => Row {
        alert: Some("KvorumBackupBroken"),
        scope: Scope::Shared,
        code: "backup-broken",
        problem: "The backup may not restore the newest writes.",
        cause: "{member} reports: {report}.",
        advice: "Find what damages the objects, request a new full backup, and verify it. The members store one by themselves at most once an hour.",
        command: "kvorum backup base {backup}",
        ..critical("backup-damaged")
    },
    /// The location holds the backup of another cluster or history, which may have writes that this cluster lacks.
    BackupAhead => Row {
        alert: Some("KvorumBackupBroken"),
        scope: Scope::Shared,
        problem: "The cluster does not continue the backup in {details}.",
        cause: "The members may run on old copies of their disks, or an empty cluster may have taken the place of a lost one.",
        advice: "To get those writes back, recover from the backup on a member's machine, which sets the present data aside. If they belong to another cluster or to a rehearsal, give this one a new backup-to.",
        command: "kvorum recover --from {argument}",
        ..critical("backup-ahead")
    },
    /// The location of the backup does not hold this cluster's backup.
    BackupRefused => Row {
        name: "backup-refused",
        advice: "Repair the location, or give all members a new one. If it may have writes that the cluster has lost, first run \
                 `kvorum recover` on a member's machine.",
        command: "kvorum backup list {backup}",
        ..Condition::BackupDamaged.row()
    },
    /// Its cluster is a primary, and a standby does not answer or could not take over.
    StandbyUnavailable => Row {
        alert: Some("KvorumStandbyUnavailable"),
        scope: Scope::Shared,
        problem: "A standby of this cluster is missing, or cannot take over.",
        cause: "{member} reports: {details}.",
        advice: "Check the standby, the link, and the --standby-… flags of this cluster. If the standby is gone for good, run `kvorum standby forget ID`.",
        command: "kvorum standby list",
        ..warning("standby-unavailable")
    },
    /// Its cluster is a standby whose promotion would be refused.
    StandbyNotPromotable => Row {
        scope: Scope::Shared,
        problem: "This standby is not ready to be promoted.",
        cause: "{member} reports: {details}.",
        advice: "Remove the cause before you need the standby.",
        ..warning("standby-not-promotable")
    },
    /// Two running clusters have the same site ID.
    DuplicateSite => Row {
        scope: Scope::Shared,
        problem: "A cluster runs on a copy of a site's disks, so switchovers are refused.",
        cause: "{member} reports: {details}.",
        advice: "Stop the copy, or isolate it from the original sites.",
        command: "kvorum standby list",
        ..critical("duplicate-site")
    },
    /// Its store delays writes, because its flushes and merges have fallen behind.
    MergeDebt => Row {
        problem: "The store of {member} is behind with its merges.",
        advice: "It catches up when the writes slow down. Look for the client that writes most. A larger --memtable-bytes needs fewer merges.",
        command: "kvorum top",
        ..warning("merge-debt")
    },
    /// It is too far behind the cluster, and refuses requests.
    Shedding => Row {
        name: "shedding",
        fails: &[TrialRead],
        refusing: Some("shedding"),
        alert: Some("KvorumMemberShedding"),
        problem: "{member} is far behind, and refuses requests.",
        ..Condition::Other.row()
    },
    /// Its requests wait for its applier.
    Behind => Row {
        name: "behind",
        fails: &[TrialRead],
        alert: Some("KvorumApplyLag"),
        ..Condition::Other.row()
    },
    /// It leads, and writes wait for the disks of a majority.
    SlowCommits => Row {
        name: "slow-commits",
        alert: Some("KvorumSlowWrites"),
        ..Condition::Other.row()
    },
    /// It delays heavy write loads for the appliers of a majority.
    Paced => Row {
        name: "paced",
        ..Condition::Other.row()
    },
    /// It leads, and could not keep the log for a member that gets a snapshot.
    Setback => Row {
        name: "setback",
        alert: Some("KvorumMemberCannotCatchUp"),
        ..Condition::Other.row()
    },
    /// It has refused a put because of the soft quota, within the last 15 minutes. Other prefixes are served, so it fails no check.
    PrefixRefused => Row {
        alert: Some("KvorumPrefixRefused"),
        problem: "{member} has refused puts because of the soft quota.",
        advice: "Puts resume by themselves when the store shrinks. This finding ends 15 minutes after the last refusal.",
        command: "kvorum du",
        ..critical("prefix-refused")
    },
    /// Its store has reached four fifths of the soft quota, or else of the quota.
    SpaceLow => Row {
        alert: Some("KvorumSpaceLow"),
        code: "quota",
        problem: "The store of {member} is close to a quota.",
        advice: "Delete what is not needed, and run `kvorum compact REVISION`; or raise the quota.",
        command: "kvorum du",
        ..warning("space-low")
    },
    /// A disk has few free bytes or inodes.
    LowDisk => Row {
        alert: Some("KvorumDiskLow"),
        code: "disk-space",
        problem: "A disk of {member} is nearly full.",
        cause: "It reports: {details}.",
        advice: "Free space, or enlarge the disk. With a full disk, the member refuses writes.",
        command: "kvorum du",
        ..warning("low-disk")
    },
    /// Its disk has little room, and a snapshot, a backup or a long read holds files of its store. The disk's own alerts cover that.
    HeldFiles => Row {
        alert: None,
        problem: "A reader keeps {member} from freeing disk space.",
        cause: "It reports: {details}.",
        advice: "Wait until that reader has finished, stop it, or add space. The member ends a reader that has stalled.",
        ..warning("held-files")
    },
    /// Its clients use most of a bounded resource.
    NearLimit => Row {
        problem: "The clients of {member} are close to a limit.",
        cause: "It reports: {details}.",
        advice: "Look for a client that holds more than it needs. If there is none, raise --memory-budget, --connections-max for connections, or --requests-max for pending requests. Leases are never refused, so revoke those that a client has leaked.",
        command: "kvorum top",
        ..warning("near-limit")
    },
    /// The streams, watchers or tokens of a client keep growing. That may be intended, so only the limit raises an alert.
    ClientLeak => Row {
        alert: None,
        problem: "A client of {member} may have a leak.",
        cause: "It reports: {details}.",
        advice: "Make that client close the watches and streams that it no longer needs, and reuse its token.",
        command: "kvorum top",
        ..warning("client-leak")
    },
    /// An API token expires soon, or has just expired.
    TokenExpiry => Row {
        alert: Some("KvorumTokenExpires"),
        scope: Scope::Cluster,
        problem: "An API token is about to expire, or has expired.",
        cause: "The cluster reports: {details}.",
        advice: "Create another token for its user, give it to the application, and revoke the old one.",
        command: "kvorum token list",
        ..warning("token-expiry")
    },
    /// It keeps a directory with data that its cluster may lack.
    SetAside => Row {
        alert: None,
        reads_disk: true,
        problem: "{member} has set data aside in {details}.",
        cause: "The member does not delete its data from before a recovery or a replacement, which can be the only copy of some writes.",
        advice: "To read writes that the cluster lacks, restore the directory as a cluster of its own. Delete it when you no longer need them.",
        command: "kvorum restore {argument} --data-dir NEW_DIR",
        ..warning("set-aside")
    },
    /// It runs another version, and reports something that this one does not know.
    Other => Row {
        alert: None,
        code: "slow-member",
        advice: "Read its log, and look for a client that overloads it.",
        command: "kvorum top",
        ..warning("other")
    },
}
