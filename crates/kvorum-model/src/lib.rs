//! The words of kvorum: keys, requests, commands, replies, events, errors and limits, and the versioned
//! encoding of a log entry. Members and commands also share the spelling of durations, sizes and words of a shell.
//!
//! Nothing here does IO, reads a clock, or knows of consensus. The meaning of requests and answers is that of
//! etcd's v3 API (`etcdserverpb`, `mvccpb`); what etcd has no words for is documented where it stands.

mod auth;
mod codec;
mod command;
mod entry;
mod error;
pub mod history;
pub mod limits;
mod setting;
pub mod shell;
mod skip;
mod types;
pub mod units;
mod validate;

pub use auth::{Access, ApiToken, AuthCommand, Caller, Permission, ROOT_ROLE, ROOT_USER, Secret, TokenHash};
pub use codec::{DecodeError, SizedCommand};
pub use command::{
    Alarm, Command, IdempotencyKey, LeaseProof, LeaseRemainder, MemberRecord, Once, Origin, Reply, SessionRef,
};
pub use entry::LogEntry;
pub use error::{Error, ErrorKind};
pub use setting::{AgreedSources, ClusterSize, Quotas, Setting};
pub use skip::SkipEntry;
pub use types::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, Event, EventKind,
    KeyRange, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp,
    Revision, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
pub use validate::CommandLimits;
