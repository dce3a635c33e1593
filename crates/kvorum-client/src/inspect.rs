//! The service `kvorum.v1.Inspect`: what is in the store, who uses it, what is wrong, and undo.

use kvorum_proto::Reason;
use prost::Message;

use crate::call::{Call, answer};
use crate::proto::{etcd, v1};
use crate::{Client, Code, Error};

/// The calls of `kvorum.v1.Inspect`; see [`Client::inspect`]. Each returns one page: `inspect.proto` says how to get the next.
///
/// # Errors
/// See [`Error`]. If a server lacks the service, a call tries the other endpoints. If all lack it, the error is
/// [`Error::Rejected`] with `Unimplemented`.
#[derive(Clone, Debug)]
pub struct Inspect {
    client: Client,
    is_local: bool,
    /// The metadata that makes an undo include leased keys.
    undo_flag: Option<&'static str>,
}

impl Client {
    /// The calls that show what is in a cluster. They are linearizable, unless [`Inspect::serializable`] is set.
    pub fn inspect(&self) -> Inspect {
        Inspect {
            client: self.clone(),
            is_local: false,
            undo_flag: None,
        }
    }
}

impl Inspect {
    /// Whether the connected member answers reads without asking the others. Its data may be old.
    pub fn serializable(self, is_local: bool) -> Self {
        Inspect { is_local, ..self }
    }

    /// The children of a prefix, with their counts.
    pub async fn list(&self, request: v1::ListRequest) -> Result<v1::ListResponse, Error> {
        self.read("/kvorum.v1.Inspect/List", request).await
    }

    /// The keys whose name or value contains a text.
    pub async fn search(&self, request: v1::SearchRequest) -> Result<v1::SearchResponse, Error> {
        self.read("/kvorum.v1.Inspect/Search", request).await
    }

    /// The bytes below a prefix, by child, and the largest keys.
    pub async fn usage(&self, request: v1::UsageRequest) -> Result<v1::UsageResponse, Error> {
        self.read("/kvorum.v1.Inspect/Usage", request).await
    }

    /// The revision at a time, or the time of a revision.
    pub async fn moment(&self, request: v1::MomentRequest) -> Result<v1::MomentResponse, Error> {
        self.read("/kvorum.v1.Inspect/Moment", request).await
    }

    /// The kept versions of a key, the newest first.
    pub async fn versions(&self, request: v1::VersionsRequest) -> Result<v1::VersionsResponse, Error> {
        self.read("/kvorum.v1.Inspect/Versions", request).await
    }

    /// The changes below a prefix, the oldest first.
    pub async fn changes(&self, request: v1::ChangesRequest) -> Result<v1::ChangesResponse, Error> {
        self.read("/kvorum.v1.Inspect/Changes", request).await
    }

    /// The keys that differ between two revisions.
    pub async fn diff(&self, request: v1::DiffRequest) -> Result<v1::DiffResponse, Error> {
        self.read("/kvorum.v1.Inspect/Diff", request).await
    }

    /// Whether an undo also deletes and overwrites keys that have a live lease now, such as held locks. Otherwise their
    /// steps have the verdict `Unspecified`, and a lease in `after`.
    #[must_use]
    pub fn include_leased(mut self, include: bool) -> Self {
        self.undo_flag = include.then_some("kvorum-include-leased");
        self
    }

    /// What [`Inspect::undo`] would do.
    pub async fn plan_undo(&self, request: v1::UndoRequest) -> Result<v1::UndoResponse, Error> {
        self.read("/kvorum.v1.Inspect/PlanUndo", request).await
    }

    /// Gives keys the value and lease of an earlier revision. Set `revision` to that of the plan, so that no attempt
    /// overwrites a later change. The response lacks the keys that an attempt with a lost answer has reverted.
    ///
    /// # Errors
    /// After any error, a part of the keys may be reverted. The call may be repeated.
    pub async fn undo(&self, request: v1::UndoRequest) -> Result<v1::UndoResponse, Error> {
        let call = Call::new("/kvorum.v1.Inspect/Undo", request).flag(self.undo_flag);
        let send = || async { answer(self.client.write_idempotent_call(&call).await?) };
        self.client.at_a_kvorum(send).await
    }

    /// Like [`Client::txn`], for a transaction that gives one key an old value back: one comparison of its `mod_revision`, and one
    /// write. The limit on requests applies to the write alone, so any stored value fits.
    pub async fn revert(&self, request: etcd::TxnRequest) -> Result<etcd::TxnResponse, Error> {
        let call = Call::new("/etcdserverpb.KV/Txn", request).flag(Some("kvorum-revert"));
        answer(self.client.write_in_session(&call).await?)
    }

    /// Whether a user may read and write a key.
    pub async fn permits(&self, request: v1::PermitsRequest) -> Result<v1::PermitsResponse, Error> {
        self.read("/kvorum.v1.Inspect/Permits", request).await
    }

    /// How a user can log in; `None` if the server is etcd. It is internal to kvorum.
    #[doc(hidden)]
    pub async fn login(&self, user: &str) -> Result<Option<v1::Login>, Error> {
        let request = v1::PermitsRequest {
            user: user.to_owned(),
            ..v1::PermitsRequest::default()
        };
        let response: Result<v1::PermitsResponse, Error> =
            self.read("/kvorum.v1.Inspect/Permits", request).await;
        match response {
            Err(Error::Rejected {
                code: Code::Unimplemented,
                ..
            }) => Ok(None),
            response => Ok(response?.login),
        }
    }

    /// The busiest clients and keys of the cluster, slow watchers and slow requests.
    pub async fn top(&self, request: v1::TopRequest) -> Result<v1::TopResponse, Error> {
        self.read("/kvorum.v1.Inspect/Top", request).await
    }

    /// A report of each member, and what is wrong.
    pub async fn checkup(&self, request: v1::CheckupRequest) -> Result<v1::CheckupResponse, Error> {
        self.read("/kvorum.v1.Inspect/Checkup", request).await
    }

    /// The continuous backup, as one member sees it.
    pub async fn backup(&self) -> Result<v1::BackupStatus, Error> {
        self.read("/kvorum.v1.Inspect/Backup", v1::BackupRequest {}).await
    }

    async fn read<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A, Error> {
        let call = Call::new(path, request).local(self.is_local).flag(self.undo_flag);
        self.client.at_a_kvorum(|| self.client.read_call(&call)).await
    }
}

impl Client {
    /// The endpoints may include etcd, which lacks kvorum's own services. The client moves to the next endpoint after `Unimplemented`.
    pub(crate) async fn at_a_kvorum<A, F>(&self, send: impl Fn() -> F) -> Result<A, Error>
    where
        F: Future<Output = Result<A, Error>>,
    {
        let code = Code::Unimplemented;
        for _ in 0..self.inner.endpoints.round() {
            match send().await {
                Err(Error::Rejected { code: found, message })
                    if found == code && !Reason::PeerPort.is_in(&message) => {}
                answer => return answer,
            }
        }
        let message = format!(
            "only etcd or a kvorum before 0.7.0 answers at {}; this needs a member of kvorum",
            self.endpoints().join(", ")
        );
        Err(Error::Rejected { code, message })
    }
}
