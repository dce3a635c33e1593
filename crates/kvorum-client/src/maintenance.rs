//! etcd's Maintenance service: alarms, and the status and maintenance of single members.

use crate::call::Call;
use crate::proto::etcd::alarm_request::AlarmAction;
use crate::proto::etcd::{self, AlarmMember, AlarmType};
use crate::{Client, Error};

impl Client {
    /// The active alarms, read linearizably.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn alarms(&self) -> Result<etcd::AlarmResponse, Error> {
        let request = etcd::AlarmRequest {
            action: AlarmAction::Get.into(),
            member_id: 0,
            alarm: AlarmType::None.into(),
        };
        self.alarm(request).await
    }

    /// Disarms one alarm of one member. The answer contains the alarm if it was active.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn disarm(&self, alarm: AlarmMember) -> Result<etcd::AlarmResponse, Error> {
        let request = etcd::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.alarm(request).await
    }

    /// Like [`Client::disarm`], but never repeats a request that may take effect. After a success, no late copy can disarm the alarm again.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn disarm_once(&self, alarm: AlarmMember) -> Result<etcd::AlarmResponse, Error> {
        let request = etcd::AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.admin("/etcdserverpb.Maintenance/Alarm", request).await
    }

    /// Raises an alarm for a member, which need not exist.
    ///
    /// # Errors
    /// See [`Error`]. After any error, the alarm may be active.
    pub async fn raise_alarm(&self, alarm: AlarmMember) -> Result<etcd::AlarmResponse, Error> {
        let request = etcd::AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.alarm(request).await
    }

    /// The state of the preferred server, as etcd reports it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn etcd_status(&self) -> Result<etcd::StatusResponse, Error> {
        self.read("/etcdserverpb.Maintenance/Status", etcd::StatusRequest {})
            .await
    }

    /// etcd's hash over the history up to `revision`, on the preferred server; 0 means the newest revision.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hash_kv(&self, revision: i64) -> Result<etcd::HashKvResponse, Error> {
        let request = etcd::HashKvRequest { revision };
        let call = Call::new("/etcdserverpb.Maintenance/HashKV", request).slow(true);
        self.read_call(&call).await
    }

    /// Like [`Client::hash_kv`], but a request that may have arrived is not sent again. etcd applies no write while it hashes, and goes
    /// on hashing when the caller has given up.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn hash_kv_once(&self, revision: i64) -> Result<etcd::HashKvResponse, Error> {
        let request = etcd::HashKvRequest { revision };
        self.admin("/etcdserverpb.Maintenance/HashKV", request)
            .await
            .map_err(Self::read_error)
    }

    /// A read changes nothing, so its outcome is never unknown.
    pub(crate) fn read_error(error: Error) -> Error {
        match error {
            Error::Unknown { message } => Error::Unavailable { message },
            error => error,
        }
    }

    /// Frees space on the preferred server's disk.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn defragment(&self) -> Result<etcd::DefragmentResponse, Error> {
        self.admin("/etcdserverpb.Maintenance/Defragment", etcd::DefragmentRequest {})
            .await
    }

    /// Transfers leadership; the preferred server must be the leader.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn move_leader(&self, target_id: u64) -> Result<etcd::MoveLeaderResponse, Error> {
        let request = etcd::MoveLeaderRequest { target_id };
        self.admin("/etcdserverpb.Maintenance/MoveLeader", request).await
    }

    /// Validates, starts or cancels a downgrade of etcd. kvorum's members refuse to start one.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn downgrade(&self, request: etcd::DowngradeRequest) -> Result<etcd::DowngradeResponse, Error> {
        self.admin("/etcdserverpb.Maintenance/Downgrade", request).await
    }

    /// Raising or disarming an alarm twice changes nothing more, so these calls are repeated like reads.
    async fn alarm(&self, request: etcd::AlarmRequest) -> Result<etcd::AlarmResponse, Error> {
        self.read("/etcdserverpb.Maintenance/Alarm", request).await
    }
}
