//! The methods of the released `Core`. Each calls the method of the same name of the present one.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    Alarm, Command, Error, KeyRange, RangeRequest, RangeResponse, Revision, TxnRequest, TxnResponse,
};
use kvorum_mvcc::inspect::{Inspector, Scope};
use kvorum_mvcc::watch::WatchRequest;
use kvorum_mvcc::{Applied, AuthState, ClusterState, LeaseRecord, Page};
use kvorum_options::join_token::JoinToken;
use kvorum_proto::etcdserverpb::ResponseHeader;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_raft::Configuration;
use tonic::{Response, Status};

use super::core::Core;
use super::method::Method;
use crate::audit::Subject;
use crate::context::Context;
use crate::core::Core as Current;
use crate::core::access::MayWatch;
use crate::core::access::answers::Answer;
use crate::core::access::inspection::Inspection;
use crate::core::access::list::List;
use crate::core::access::reads::{self, Answered};
use crate::errors::{ReadError, WriteError};
use crate::grpc::streamed::Streamed;
use crate::metrics::Call;
use crate::replica::local::AtRevision;

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)+) => {$(
        #[doc = concat!("See [`Current::", stringify!($name), "`].")]
        pub fn $name(&self, $($argument: $type),*) -> $result {
            Current::from(self).$name($($argument),*)
        }
    )+};
    ($(async fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)+) => {$(
        #[doc = concat!("See [`Current::", stringify!($name), "`].")]
        pub async fn $name(&self, $($argument: $type),*) -> $result {
            Current::from(self).$name($($argument),*).await
        }
    )+};
}

impl Core {
    forward! {
        fn membership() -> (Configuration, Arc<ClusterState>);
        fn alarms() -> Vec<(Alarm, u64)>;
        fn wire_bytes_max() -> usize;
        fn header(revision: Revision) -> ResponseHeader;
        fn header_of(applied: &Applied) -> ResponseHeader;
        fn refuse_as_learner() -> Result<(), Status>;
        fn explain(error: &Error) -> String;
        fn require_token(context: &Context, subject: Subject<'_>) -> Result<(), Status>;
        fn refused_anyway(request: &WatchRequest) -> Option<MayWatch>;
    }

    forward! {
        async fn create_join_token(context: &Context, valid_ms: u64) -> Result<JoinToken, Status>;
        async fn delete_join_token(context: &Context, id: u64) -> Result<(), Status>;
        async fn join_tokens(context: &Context) -> Result<Vec<pb::JoinToken>, Status>;
        async fn move_member(context: &Context, id: u64, peer_addresses: Vec<String>) -> Result<(), Status>;
        async fn write(context: &Context, command: Command) -> Result<Applied, WriteError>;
        async fn write_larger(context: &Context, command: Command, extra_bytes: usize) -> Result<Applied, WriteError>;
        async fn write_and_answer(context: &Context, command: Command, in_parts: bool) -> Result<Answer, Status>;
        async fn set_alarm(context: &Context, alarm: Alarm, member: u64, raised: bool) -> Result<bool, Status>;
        async fn barrier(context: &Context) -> Result<(), ReadError>;
        async fn require_user(context: &Context) -> Result<(), Status>;
        async fn require_admin(context: &Context, subject: Subject<'_>) -> Result<(), Status>;
        async fn require_admin_or(context: &Context, subject: Subject<'_>, is_own: impl FnOnce(&AuthState, &str) -> bool) -> Result<(), Status>;
        async fn user(context: &Context, subject: Subject<'_>) -> Result<Option<String>, Error>;
        async fn check_password(context: &Context, user: &str, password: String) -> Result<Option<u64>, Status>;
        async fn read(context: &Context, request: RangeRequest) -> Result<List, Status>;
        async fn range(context: &Context, request: RangeRequest) -> Result<Answered<RangeResponse>, Status>;
        async fn read_txn(context: &Context, txn: TxnRequest) -> Result<Answered<TxnResponse>, Status>;
        async fn read_txn_in_parts(context: &Context, txn: TxnRequest) -> Result<Answer, Status>;
        async fn page(context: &Context, range: KeyRange, at: Revision, limits: (usize, usize)) -> Result<AtRevision<Page>, Status>;
        async fn page_of_keys(context: &Context, range: KeyRange, at: Revision, limits: (usize, usize)) -> Result<AtRevision<Page>, Status>;
        async fn may_export(context: &Context, range: &KeyRange) -> Result<(), Status>;
        async fn may_watch(context: &Context, range: &KeyRange) -> Result<MayWatch, Error>;
        async fn lease_keys(context: &Context, id: i64) -> Result<AtRevision<Option<Vec<Bytes>>>, Status>;
        async fn leases(context: &Context) -> Result<AtRevision<Vec<LeaseRecord>>, Status>;
        async fn may_renew(context: &Context, id: i64) -> Result<(), Status>;
        async fn source_barrier(context: &Context) -> Result<(), Status>;
    }

    /// See [`Current::streamed`].
    pub async fn streamed<S>(
        &self,
        method: Method,
        requires_leader: bool,
        open: impl Future<Output = Result<S, Status>>,
    ) -> Result<Response<Streamed<S>>, Status> {
        Current::from(self)
            .streamed(method.into(), requires_leader, open)
            .await
    }

    /// See [`Current::ending_with`].
    pub fn ending_with<S>(&self, call: Call<'_>, pieces: S) -> Streamed<S> {
        Current::from(self).ending_with(call, pieces)
    }

    /// See [`Current::counted`].
    pub async fn counted<T>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<Response<T>, Status> {
        Current::from(self).counted(method.into(), call).await
    }

    /// See [`Current::inspect`].
    pub async fn inspect<T: Send + 'static>(
        &self,
        context: &Context,
        scope: Scope,
        ask: impl FnOnce(&Inspection) -> Result<T, kvorum_mvcc::ReadError> + Send + 'static,
    ) -> Result<T, Status> {
        Current::from(self).inspect(context, scope, ask).await
    }

    /// See [`Current::inspect_times`].
    pub async fn inspect_times<T>(
        &self,
        context: &Context,
        ask: impl FnOnce(&Inspector) -> T,
    ) -> Result<T, Status> {
        Current::from(self).inspect_times(context, ask).await
    }

    /// Like [`Core::range`].
    #[deprecated = "use `read`"]
    pub async fn list(
        &self,
        context: &Context,
        request: RangeRequest,
        _measure: kvorum_mvcc::Measure,
    ) -> Result<Answered<reads::Listed>, Status> {
        let Answered { seen, held } = self.range(context, request).await?;
        Ok(Answered {
            seen: seen.map(reads::Listed::Read),
            held,
        })
    }

    /// Counts the keys of a range at a revision.
    #[deprecated = "use `read`"]
    pub async fn count(&self, context: &Context, range: KeyRange, at: Revision) -> Result<i64, Status> {
        let request = RangeRequest {
            range,
            revision: at,
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.range(context, request).await?.seen.answer.count)
    }
}
