//! Finds out whether a cluster would refuse a transaction, without changing the cluster.
//!
//! No request here contains a put. A server charges a put against its quota even in a branch that never runs, and may then raise
//! the alarm NOSPACE, which stops the writes of all clients. No request contains a value either, because it would reach the log
//! and the backup.

use bytes::Bytes;
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{self, AlarmType};
use kvorum_client::{Client, Code, Condition, Error, ErrorKind, Op, Txn};
use kvorum_model::{Command, RequestOp, TxnRequest};

/// What a server charges against its quota in addition to a request.
const QUOTA_OVERHEAD_BYTES: usize = 256;

/// The outline of a transaction whose first branch puts and deletes single keys.
pub struct Rehearsal {
    put: Vec<Bytes>,
    deleted: Vec<Bytes>,
    /// The size as kvorum counts it. etcd counts a few bytes less for each key.
    bytes: usize,
}

impl Rehearsal {
    pub fn of(txn: Txn) -> Rehearsal {
        let request = TxnRequest::try_from(etcd::TxnRequest::from(txn)).expect("a `Txn` is well-formed");
        let (mut put, mut deleted) = (Vec::new(), Vec::new());
        for operation in &request.success {
            match operation {
                RequestOp::Put(request) => put.push(request.key.clone()),
                RequestOp::DeleteRange(request) => deleted.push(request.range.key.clone()),
                RequestOp::Range(_) | RequestOp::Txn(_) => {}
            }
        }
        let bytes = Command::Txn(request).encoded_len();
        Rehearsal { put, deleted, bytes }
    }

    /// Fails as the transaction would if it exceeds a limit, or if the caller may not write its keys.
    pub async fn check_request(&self, client: &Client) -> Result<(), Error> {
        self.check_key_length(client).await?;
        // Deletions need the same permission as puts. Without a condition, the second branch never runs.
        let deletions = self.keys().map(Op::delete);
        send(client, deletions.fold(Txn::new(), Txn::otherwise)).await?;
        self.check_size(client).await
    }

    /// Fails as the transaction would if a member reports that it has no room for it.
    pub async fn check_room(&self, client: &Client) -> Result<(), Error> {
        if self.put.is_empty() {
            return Ok(());
        }
        let alarms = if_told(client.alarms().await)?.unwrap_or_default().alarms;
        let has_alarm = alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Nospace);
        let needed = (self.bytes + QUOTA_OVERHEAD_BYTES) as i64;
        if has_alarm || room(client).await?.is_some_and(|room| needed >= room) {
            return Err(refusal(Code::ResourceExhausted, &kvorum_model::Error::NoSpace));
        }
        Ok(())
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.put.iter().chain(&self.deleted)
    }

    /// A deletion cannot test this limit, because its key may be one byte longer.
    async fn check_key_length(&self, client: &Client) -> Result<(), Error> {
        let bytes = self.put.iter().map(Bytes::len).max().unwrap_or(0) as u64;
        match key_bytes_max(client).await? {
            Some(max) if bytes > max => Err(refusal(
                Code::InvalidArgument,
                &kvorum_model::Error::KeyTooLarge { bytes, max },
            )),
            _ => Ok(()),
        }
    }

    /// Sends a transaction of the same size that does nothing.
    async fn check_size(&self, client: &Client) -> Result<(), Error> {
        let Some(key) = self.keys().next() else {
            return Ok(());
        };
        // The limit applies only to writes, and a nested transaction counts as one.
        let padded = |bytes| {
            Txn::new()
                .when(Condition::value_is(key, vec![0_u8; bytes]))
                .then(Op::from(Request::RequestTxn(etcd::TxnRequest::default())))
        };
        let padding = self.bytes.saturating_sub(Rehearsal::of(padded(0)).bytes);
        match send(client, padded(padding)).await {
            // The condition needs the permission to read, which a server checks after the size.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            outcome => outcome,
        }
    }
}

/// The cluster's limit for keys. etcd has none.
async fn key_bytes_max(client: &Client) -> Result<Option<u64>, Error> {
    Ok(if_told(client.settings().await)?.and_then(|answer| answer.settings?.key_bytes_max))
}

/// The bytes that are left below the quota, if the member reports one.
async fn room(client: &Client) -> Result<Option<i64>, Error> {
    let status = if_told(client.etcd_status().await)?;
    let Some(status) = status.filter(|status| status.db_size_quota > 0) else {
        return Ok(None);
    };
    // Only etcd charges the garbage in its store.
    let is_etcd = key_bytes_max(client).await?.is_none();
    let used = if is_etcd {
        status.db_size
    } else {
        status.db_size_in_use
    };
    Ok(Some(status.db_size_quota - used))
}

/// `None` if the server lacks the call, or does not answer it for this caller.
fn if_told<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(Error::Rejected { .. }) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Sends a transaction that changes nothing, so its outcome is never unknown.
async fn send(client: &Client, txn: Txn) -> Result<(), Error> {
    match client.commit(txn).await {
        Err(Error::Unknown { message }) => Err(Error::Unavailable { message }),
        outcome => outcome.map(drop),
    }
}

fn refusal(code: Code, error: &kvorum_model::Error) -> Error {
    let message = error.to_string();
    Error::Rejected { code, message }
}
