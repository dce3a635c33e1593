//! Generates the calls and checks the responses.
//!
//! A value starts with its key's index and a sequence number. The remaining bytes are derived from those two, so a
//! value can be verified without a copy of the written data. The checks:
//!
//! - A put returns a unique revision, higher than every revision acknowledged before the put was sent.
//! - A linearizable get reflects every write to its key that was acknowledged before the get was sent.
//! - A lease has at least the requested TTL when it is granted, and again after each keep-alive.

mod lists;

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use prost::encoding::{encode_varint, encoded_len_varint};

use super::errors::Errors;
use super::http2::{Connection, Handler};
use super::message::{
    Field, Fields, header_revision, is_value, push_key, push_put, put_length, varint_field,
};

/// The gRPC methods. The constants below are indexes into this list.
pub const PATHS: [&str; 8] = [
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.KV/RangeStream",
];
pub const PUT: usize = 0;
pub const RANGE: usize = 1;
const TXN: usize = 2;
const LEASE_GRANT: usize = 3;
const LEASE_KEEP_ALIVE: usize = 4;
pub const WATCH: usize = 5;
pub const AUTHENTICATE: usize = 6;
const RANGE_STREAM: usize = 7;

/// How far a put's revision may exceed the store's revision at the start of the run. A higher revision counts as an
/// error. This limits the size of `Load::seen`, which has one bit per revision.
const REVISIONS_MAX: u64 = 1 << 36;

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Put,
    /// A put that returns the previous record.
    PutWithPrevious,
    /// A transaction of several puts.
    Txn,
    /// A read of one or several consecutive keys.
    Range,
    /// A range read with a limit, which returns the first page of keys and the total key count.
    Page,
    /// A read that returns only the total number of keys.
    Count,
    /// A read of all keys, with one request per page. All pages are read at the revision of the first.
    Pages,
    /// A read of all keys with `RangeStream`.
    Stream,
    LeaseGrant,
    LeaseKeepAlive,
}

/// The mix of calls to generate.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The kind of call to use for a write.
    pub write: Kind,
    /// The kind of call to use for a read. Keep-alives count as reads.
    pub read: Kind,
    /// Percentage of reads.
    pub read_percent: u8,
    /// Number of consecutive keys per write.
    pub keys_written: u64,
    /// Number of consecutive keys per read.
    pub keys_read: u64,
    /// Number of keys per page.
    pub page_keys: u64,
    /// Number of distinct keys that calls choose from.
    pub key_space: u64,
    /// Size of a key, in bytes.
    pub key_size: usize,
    /// Size of a value, in bytes.
    pub value_size: usize,
    /// Use the keys in order instead of at random.
    pub sequential: bool,
    /// Serializable reads instead of linearizable ones.
    pub serializable: bool,
    /// Pages and streams omit the values.
    pub keys_only: bool,
    /// TTL of granted leases, in seconds.
    pub lease_ttl_s: u64,
}

/// A call in flight.
#[derive(Debug)]
pub struct Call {
    kind: Kind,
    /// The index of the first key that the call reads or writes. A list advances it with each record that arrives.
    /// A keep-alive stores its lease ID here instead.
    key: u64,
    /// Number of keys that the call writes or reads.
    keys: u64,
    sent: Instant,
    /// The lowest revision that a correct response can have.
    revision_min: i64,
    /// The revision of the first page of a list; 0 until that page has arrived.
    revision_listed: i64,
    check_error: Option<String>,
}

/// Metrics of one kind of call, or of watch events.
pub struct CallMetrics {
    /// Number of responses or watch events that passed the checks.
    pub done: u64,
    /// Latencies of the calls or events counted in `done`, in nanoseconds.
    pub latency: Histogram<u64>,
    /// The 99th percentile of each whole second, in nanoseconds; `None` if no call ended in it.
    pub p99_by_second: Vec<Option<u64>>,
    /// `latency` at the end of the last whole second.
    before: Histogram<u64>,
}

impl CallMetrics {
    pub fn new() -> Self {
        let latency = Histogram::new_with_bounds(1, 600_000_000_000, 3).expect("the bounds are legal");
        CallMetrics {
            done: 0,
            p99_by_second: Vec::new(),
            before: latency.clone(),
            latency,
        }
    }

    /// Call this after each second of the measurement.
    pub fn end_second(&mut self) {
        let mut second = self.latency.clone();
        second.subtract(&self.before).expect("counts only grow");
        self.p99_by_second
            .push((!second.is_empty()).then(|| second.value_at_quantile(0.99)));
        self.before.clone_from(&self.latency);
    }

    /// Records one call or event.
    pub fn record(&mut self, latency: Duration) {
        self.done += 1;
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latency.saturating_record(nanos.max(1));
    }
}

/// Generates calls and checks the responses.
pub struct Load {
    plan: Plan,
    random: fastrand::Rng,
    sequence: u64,
    /// The position in the key sequence. While the store is being filled, it counts the puts sent. Afterwards, with
    /// `--keys sequential`, it is the index of the key used last.
    fill_next: u64,
    /// The current time. The caller updates it before it starts calls, and before it handles responses.
    pub now: Instant,
    /// The highest acknowledged revision.
    acknowledged: i64,
    /// For each key, the revision of its newest acknowledged write. A linearizable read must not return an older one.
    revisions_min: Vec<i64>,
    base_revision: i64,
    /// Lists whose next page is not requested yet.
    unfinished: Vec<Call>,
    /// IDs of the granted leases.
    leases: Vec<u64>,
    /// A bitmap of the revisions that puts returned, relative to `base_revision`.
    seen: Vec<u64>,
    /// True during the measurement. Calls are recorded in `writes` and `reads` only while this is true.
    pub counting: bool,
    pub writes: CallMetrics,
    pub reads: CallMetrics,
    /// Failed calls and wrong responses of the whole run, not only of the measurement.
    pub errors: Errors,
    /// Number of calls in flight.
    pub in_flight: u64,
}

impl Load {
    /// Creates a generator. `base_revision` is the current revision of the store.
    pub fn new(plan: Plan, base_revision: i64, seed: u64, now: Instant) -> Self {
        Load {
            random: fastrand::Rng::with_seed(seed),
            // Derive the first sequence number from the seed, so that different runs write different values.
            sequence: seed << 32,
            fill_next: 0,
            now,
            acknowledged: base_revision,
            revisions_min: vec![0; usize::try_from(plan.key_space).expect("the key space was checked")],
            base_revision,
            unfinished: Vec::new(),
            leases: Vec::new(),
            seen: Vec::new(),
            counting: false,
            writes: CallMetrics::new(),
            reads: CallMetrics::new(),
            errors: Errors::default(),
            in_flight: 0,
            plan,
        }
    }

    /// Starts the next call of the plan. Its latency counts from `due`.
    pub fn issue(&mut self, connection: &mut Connection<Call>, due: Instant) {
        let now = std::mem::replace(&mut self.now, due);
        self.issue_now(connection);
        self.now = now;
    }

    fn issue_now(&mut self, connection: &mut Connection<Call>) {
        if let Some(call) = self.unfinished.pop() {
            self.in_flight += 1;
            return self.request_rest(connection, call);
        }
        let key = match self.plan.sequential {
            true => {
                self.fill_next = (self.fill_next + 1) % self.plan.key_space;
                self.fill_next
            }
            false => self.random.u64(..self.plan.key_space),
        };
        let kind = match self.plan.read_percent {
            0 => self.plan.write,
            percent if percent == 100 || self.random.u8(..100) < percent => self.plan.read,
            _ => self.plan.write,
        };
        match kind {
            Kind::Put | Kind::PutWithPrevious => self.put(connection, kind, key),
            Kind::Txn => self.txn(connection, key, self.plan.keys_written),
            Kind::Range => self.range(connection, key),
            Kind::Page | Kind::Count | Kind::Pages | Kind::Stream => self.list(connection, kind),
            Kind::LeaseKeepAlive if !self.leases.is_empty() => self.lease_keep_alive(connection),
            Kind::LeaseGrant | Kind::LeaseKeepAlive => self.lease_grant(connection),
        }
    }

    /// Starts a call that writes the next `puts` keys, to fill the store before a read benchmark. Returns false once
    /// every key has been written `versions` times.
    pub fn issue_fill(&mut self, connection: &mut Connection<Call>, puts: u64, versions: u64) -> bool {
        if self.fill_next >= versions * self.plan.key_space {
            return false;
        }
        let key = self.fill_next % self.plan.key_space;
        let puts = puts.min(self.plan.key_space - key);
        match puts {
            1 => self.put(connection, Kind::Put, key),
            _ => self.txn(connection, key, puts),
        }
        self.fill_next += puts;
        true
    }

    /// Size of a `PutRequest`, in bytes.
    fn put_length(&self) -> usize {
        put_length(self.plan.key_size, self.plan.value_size)
    }

    /// Creates the state of a call that starts now.
    fn begin(&mut self, kind: Kind, key: u64, keys: u64, revision_min: i64) -> Call {
        self.in_flight += 1;
        Call {
            kind,
            key,
            keys,
            sent: self.now,
            revision_min,
            revision_listed: 0,
            check_error: None,
        }
    }

    fn put(&mut self, connection: &mut Connection<Call>, kind: Kind, key: u64) {
        self.sequence += 1;
        let flags: &[u8] = if kind == Kind::PutWithPrevious {
            &[0x20, 1]
        } else {
            &[]
        };
        let length = self.put_length() + flags.len();
        let call = self.begin(kind, key, 1, self.acknowledged + 1);
        connection.call(PUT, call, length, |out| {
            push_put(out, key, self.sequence, self.plan.key_size, self.plan.value_size);
            out.extend_from_slice(flags);
        });
    }

    /// Sends `TxnRequest { success: [RequestOp { request_put }, …] }`.
    fn txn(&mut self, connection: &mut Connection<Call>, key: u64, puts: u64) {
        let put_length = self.put_length();
        let call = self.begin(Kind::Txn, key, puts, self.acknowledged + 1);
        let op_length = 1 + encoded_len_varint(put_length as u64) + put_length;
        let length = puts as usize * (1 + encoded_len_varint(op_length as u64) + op_length);
        connection.call(TXN, call, length, |out| {
            for n in 0..puts {
                self.sequence += 1;
                for bytes in [op_length, put_length] {
                    out.push(0x12);
                    encode_varint(bytes as u64, out);
                }
                let key = (key + n) % self.plan.key_space;
                push_put(out, key, self.sequence, self.plan.key_size, self.plan.value_size);
            }
        });
    }

    /// Sends a `RangeRequest` for one key or several consecutive keys.
    fn range(&mut self, connection: &mut Connection<Call>, key: u64) {
        let keys = self.plan.keys_read;
        let key = key.min(self.plan.key_space - keys);
        let (key_size, serializable) = (self.plan.key_size, self.plan.serializable);
        let key_length = 1 + encoded_len_varint(key_size as u64) + key_size;
        let length = key_length * if keys > 1 { 2 } else { 1 } + if serializable { 2 } else { 0 };
        let revision_min = if serializable {
            0
        } else {
            let revisions_min = &self.revisions_min[key as usize..(key + keys) as usize];
            revisions_min.iter().copied().max().unwrap_or(0)
        };
        let call = self.begin(Kind::Range, key, keys, revision_min);
        connection.call(RANGE, call, length, |out| {
            let mut push_field = |tag, key| {
                out.push(tag);
                encode_varint(key_size as u64, out);
                push_key(out, key, key_size);
            };
            push_field(0x0a, key);
            if keys > 1 {
                push_field(0x12, key + keys);
            }
            if serializable {
                out.extend_from_slice(&[0x38, 1]);
            }
        });
    }

    /// Sends `LeaseGrantRequest { TTL }`; the server chooses the ID.
    fn lease_grant(&mut self, connection: &mut Connection<Call>) {
        let ttl_s = self.plan.lease_ttl_s;
        let call = self.begin(Kind::LeaseGrant, 0, 0, 0);
        connection.call(LEASE_GRANT, call, 1 + encoded_len_varint(ttl_s), |out| {
            out.push(0x08);
            encode_varint(ttl_s, out);
        });
    }

    /// Sends `LeaseKeepAliveRequest { ID }` for a random granted lease, on a new stream.
    fn lease_keep_alive(&mut self, connection: &mut Connection<Call>) {
        let lease = self.leases[self.random.usize(..self.leases.len())];
        let call = self.begin(Kind::LeaseKeepAlive, lease, 0, 0);
        connection.call(LEASE_KEEP_ALIVE, call, 1 + encoded_len_varint(lease), |out| {
            out.push(0x08);
            encode_varint(lease, out);
        });
    }

    fn check_put(&mut self, call: &Call, message: &[u8]) -> Result<(), String> {
        let revision = header_revision(message)?;
        if revision < call.revision_min {
            return Err(format!(
                "a put got the old revision {revision}, although it was sent after revision {} was acknowledged",
                call.revision_min - 1
            ));
        }
        let ahead = u64::try_from(revision - self.base_revision - 1).unwrap_or(u64::MAX);
        if ahead > REVISIONS_MAX {
            return Err(format!(
                "a put got revision {revision}, which is too far ahead: the run started at revision {}",
                self.base_revision
            ));
        }
        let (word, bit) = ((ahead / 64) as usize, 1u64 << (ahead % 64));
        if word >= self.seen.len() {
            self.seen.resize(word + 1, 0);
        }
        if self.seen[word] & bit != 0 {
            return Err(format!("two puts got revision {revision}"));
        }
        self.seen[word] |= bit;
        self.acknowledged = self.acknowledged.max(revision);
        for key in call.key..call.key + call.keys {
            let revision_min = &mut self.revisions_min[(key % self.plan.key_space) as usize];
            *revision_min = (*revision_min).max(revision);
        }
        Ok(())
    }

    /// Checks the response to a put with `prev_kv`. All keys exist before such puts begin.
    fn check_put_with_previous(&mut self, call: &Call, message: &[u8]) -> Result<(), String> {
        self.check_put(call, message)?;
        match Fields(message).find(|(number, _)| *number == 2) {
            Some((_, Ok(Field::Bytes(record)))) => self.check_record(call, call.key, record),
            _ => Err("a put returned no previous record of a key that was written".to_owned()),
        }
    }

    /// Checks the response to a transaction. The transactions of `bench` have no conditions, so they must succeed.
    fn check_txn(&mut self, call: &Call, message: &[u8]) -> Result<(), String> {
        match varint_field(message, 2)? {
            1 => self.check_put(call, message),
            _ => Err("a transaction without conditions did not succeed".to_owned()),
        }
    }

    fn check_range(&self, call: &Call, message: &[u8]) -> Result<(), String> {
        let (mut records, mut revision) = (0, 0);
        for (number, field) in Fields(message) {
            match (number, field?) {
                (1, Field::Bytes(header)) => revision = varint_field(header, 3)?,
                (2, Field::Bytes(record)) => {
                    self.check_record(call, call.key + records, record)?;
                    records += 1;
                }
                _ => {}
            }
        }
        match records {
            0 => Err("a get found no record of a key that was written".to_owned()),
            records if records < call.keys => Err(format!("a range found {records} of {} keys", call.keys)),
            _ if revision <= 0 => Err("a get returned no revision".to_owned()),
            _ if revision < call.revision_min => Err(format!(
                "a stale read: a range returned revision {revision}, but one of its keys was written at revision {}",
                call.revision_min
            )),
            _ => Ok(()),
        }
    }

    fn check_lease_grant(&mut self, message: &[u8]) -> Result<(), String> {
        let (lease, ttl) = (varint_field(message, 2)?, varint_field(message, 3)?);
        if lease <= 0 || (ttl as u64) < self.plan.lease_ttl_s {
            return Err(format!(
                "lease {lease} has a TTL of {ttl} s instead of {} s",
                self.plan.lease_ttl_s
            ));
        }
        self.leases.push(lease as u64);
        Ok(())
    }

    fn check_lease_keep_alive(&self, call: &Call, message: &[u8]) -> Result<(), String> {
        let (lease, ttl) = (varint_field(message, 2)?, varint_field(message, 3)?);
        if lease as u64 != call.key || (ttl as u64) < self.plan.lease_ttl_s {
            return Err(format!(
                "a keep-alive of lease {} returned lease {lease} with a TTL of {ttl} s instead of {} s",
                call.key, self.plan.lease_ttl_s
            ));
        }
        Ok(())
    }

    fn check_record(&self, call: &Call, number: u64, record: &[u8]) -> Result<(), String> {
        let (mut key, mut value, mut mod_revision) = (&[][..], &[][..], 0);
        for (number, field) in Fields(record) {
            match (number, field?) {
                (1, Field::Bytes(bytes)) => key = bytes,
                (5, Field::Bytes(bytes)) => value = bytes,
                (3, Field::Varint(number)) => mod_revision = number as i64,
                _ => {}
            }
        }
        let mut expected = Vec::with_capacity(self.plan.key_size);
        push_key(&mut expected, number, self.plan.key_size);
        if key != expected {
            return Err("a get returned a wrong key".to_owned());
        }
        if self.plan.keys_only && !value.is_empty() {
            return Err("a read of keys only returned a value".to_owned());
        }
        if !self.plan.keys_only && !is_value(value, number, self.plan.value_size) {
            return Err("a get returned a value that was never written to its key".to_owned());
        }
        if call.kind == Kind::Range && call.keys == 1 && mod_revision < call.revision_min {
            return Err(format!(
                "a stale read: a get returned revision {mod_revision}, but the key was already written at revision {}",
                call.revision_min
            ));
        }
        Ok(())
    }
}

impl Handler<Call> for Load {
    fn message(&mut self, call: &mut Call, message: &[u8]) {
        let checked = match call.kind {
            Kind::Put => self.check_put(call, message),
            Kind::PutWithPrevious => self.check_put_with_previous(call, message),
            Kind::Txn => self.check_txn(call, message),
            Kind::Range => self.check_range(call, message),
            Kind::Page | Kind::Count | Kind::Pages => self.check_page(call, message),
            Kind::Stream => self.check_chunk(call, message),
            Kind::LeaseGrant => self.check_lease_grant(message),
            Kind::LeaseKeepAlive => self.check_lease_keep_alive(call, message),
        };
        call.check_error = call.check_error.take().or(checked.err());
    }

    fn end(&mut self, mut call: Call, outcome: Result<(), String>) {
        self.in_flight -= 1;
        match outcome.and_then(|()| call.check_error.take().map_or(Ok(()), Err)) {
            Ok(()) if call.kind == Kind::Pages && call.key < call.keys => self.unfinished.push(call),
            Ok(()) if call.kind == Kind::Stream && call.key != call.keys => {
                self.errors
                    .note(format!("a stream has {} keys instead of {}", call.key, call.keys));
            }
            Ok(()) if self.counting => {
                let metrics = match call.kind == self.plan.write {
                    true => &mut self.writes,
                    false => &mut self.reads,
                };
                metrics.record(self.now.saturating_duration_since(call.sent));
            }
            Ok(()) => {}
            Err(text) => self.errors.note(text),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::message::{delimited, push_value};
    use super::*;

    fn load(serializable: bool) -> Load {
        let plan = Plan {
            write: Kind::Put,
            read: Kind::Range,
            read_percent: 50,
            keys_written: 1,
            keys_read: 1,
            page_keys: 3,
            key_space: 10,
            key_size: 32,
            value_size: 50,
            sequential: false,
            serializable,
            keys_only: false,
            lease_ttl_s: 100,
        };
        Load::new(plan, 100, 7, Instant::now())
    }

    fn call(kind: Kind, key: u64, revision_min: i64) -> Call {
        Call {
            kind,
            key,
            keys: 1,
            sent: Instant::now(),
            revision_min,
            revision_listed: 0,
            check_error: None,
        }
    }

    fn header(revision: u64) -> Vec<u8> {
        let mut header = vec![0x08, 0x01, 0x18];
        encode_varint(revision, &mut header);
        delimited(1, &header)
    }

    fn answer(key: u64, value_of: u64, mod_revision: u64) -> Vec<u8> {
        let (mut k, mut v) = (Vec::new(), Vec::new());
        push_key(&mut k, key, 32);
        push_value(&mut v, value_of, 3, 50);
        let mut record = delimited(1, &k);
        record.push(0x18);
        encode_varint(mod_revision, &mut record);
        record.extend(delimited(5, &v));
        let mut message = header(mod_revision + 5);
        message.extend(delimited(2, &record));
        message
    }

    #[test]
    fn puts_must_get_new_and_rising_revisions() {
        let mut load = load(false);
        load.check_put(&call(Kind::Put, 1, 101), &header(103)).unwrap();
        load.check_put(&call(Kind::Put, 2, 101), &header(102)).unwrap();
        let twice = load
            .check_put(&call(Kind::Put, 3, 101), &header(103))
            .unwrap_err();
        assert!(twice.contains("two puts got revision 103"), "{twice}");
        let late = load
            .check_put(&call(Kind::Put, 3, 104), &header(101))
            .unwrap_err();
        assert!(late.contains("after revision 103 was acknowledged"), "{late}");
        assert!(
            load.check_put(&call(Kind::Put, 3, 101), &header(1 << 60))
                .unwrap_err()
                .contains("far ahead")
        );
        assert!(
            load.check_put(&call(Kind::Put, 3, 101), b"")
                .unwrap_err()
                .contains("without a header")
        );
        assert!(
            load.check_put(&call(Kind::Put, 3, 101), &[0x0a, 0x7f])
                .unwrap_err()
                .contains("malformed")
        );
        assert_eq!((load.acknowledged, load.revisions_min[1]), (103, 103));
    }

    #[test]
    fn a_transaction_must_have_written_all_its_keys() {
        let mut load = load(false);
        let txn = Call {
            keys: 4,
            ..call(Kind::Put, 8, 101)
        };
        let failed = load.check_txn(&txn, &header(105)).unwrap_err();
        assert!(failed.contains("did not succeed"), "{failed}");
        let succeeded = [header(105), vec![0x10, 1]].concat();
        load.check_txn(&txn, &succeeded).unwrap();
        let written: Vec<usize> = (0..10).filter(|key| load.revisions_min[*key] == 105).collect();
        assert_eq!(written, [0, 1, 8, 9]);
    }

    #[test]
    fn gets_must_return_what_was_written_and_nothing_stale() {
        let load = load(false);
        load.check_range(&call(Kind::Range, 4, 110), &answer(4, 4, 110))
            .unwrap();
        let check = |message: &[u8], expected: &str| {
            let error = load.check_range(&call(Kind::Range, 4, 110), message).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        check(&answer(4, 4, 109), "a stale read");
        check(&answer(5, 5, 110), "wrong key");
        check(&answer(4, 5, 110), "never written");
        check(&header(120), "no record");
        check(&[0x12, 0x7f, 0], "malformed");
        let twice = [answer(4, 4, 110), delimited(2, b"")].concat();
        check(&twice, "wrong key");
    }

    #[test]
    fn ranges_must_return_all_their_keys_of_one_fresh_revision() {
        let load = load(false);
        let three = Call {
            keys: 3,
            ..call(Kind::Range, 4, 110)
        };
        let record = |key, revision| answer(key, key, revision);
        let whole = [record(4, 90), record(5, 100), record(6, 110)].concat();
        load.check_range(&three, &whole).unwrap();
        let check = |message: &[u8], expected: &str| {
            let error = load.check_range(&three, message).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        check(&[record(4, 110), record(5, 110)].concat(), "found 2 of 3 keys");
        check(&[record(4, 110), record(6, 110)].concat(), "wrong key");
        check(
            &[record(4, 90), record(5, 90), record(6, 90)].concat(),
            "a stale read",
        );
    }

    #[test]
    fn leases_must_be_granted_and_kept_alive_for_their_whole_time() {
        let mut load = load(false);
        let lease = |id: u8, ttl: u8| [header(7), vec![0x10, id, 0x18, ttl]].concat();
        load.check_lease_grant(&lease(9, 100)).unwrap();
        assert_eq!(load.leases, [9]);
        for (id, ttl) in [(0, 100), (9, 5)] {
            assert!(load.check_lease_grant(&lease(id, ttl)).is_err());
        }
        let call = call(Kind::LeaseKeepAlive, 9, 0);
        load.check_lease_keep_alive(&call, &lease(9, 100)).unwrap();
        for (id, ttl) in [(8, 100), (9, 0)] {
            assert!(load.check_lease_keep_alive(&call, &lease(id, ttl)).is_err());
        }
    }

    /// A `RangeResponse` with these keys.
    fn page(keys: std::ops::Range<u64>, count: u8) -> Vec<u8> {
        keys.flat_map(|key| answer(key, key, 110))
            .chain([0x20, count])
            .collect()
    }

    /// Passes the responses to a list of ten keys that goes on at `from`.
    fn listed(kind: Kind, from: u64, responses: &[Vec<u8>]) -> Load {
        let mut load = load(false);
        load.counting = true;
        let mut call = load.begin(kind, from, 10, 0);
        responses
            .iter()
            .for_each(|response| load.message(&mut call, response));
        load.end(call, Ok(()));
        load
    }

    #[test]
    fn a_list_in_pages_counts_once_and_stays_at_its_first_revision() {
        let first = listed(Kind::Pages, 0, &[page(0..3, 10)]);
        let next = &first.unfinished[0];
        assert_eq!((first.reads.done, next.key, next.revision_listed), (0, 3, 115));
        let last = listed(Kind::Pages, 9, &[page(9..10, 1)]);
        assert_eq!((last.reads.done, last.unfinished.len()), (1, 0));
        for wrong in [page(3..5, 7), page(4..7, 7), page(3..6, 10)] {
            assert_eq!(listed(Kind::Pages, 3, &[wrong]).errors.count, 1);
        }
    }

    #[test]
    fn a_stream_must_have_each_key_once() {
        let chunk = |keys| delimited(1, &page(keys, 0));
        assert_eq!(
            listed(Kind::Stream, 0, &[chunk(0..4), chunk(4..10)]).reads.done,
            1
        );
        for wrong in [vec![chunk(0..9)], vec![chunk(0..4), chunk(3..4), chunk(4..10)]] {
            assert_eq!(listed(Kind::Stream, 0, &wrong).errors.count, 1);
        }
    }

    #[test]
    fn a_put_must_return_the_previous_record_of_its_key() {
        let put = call(Kind::PutWithPrevious, 4, 111);
        let check = |message: Vec<u8>| load(false).check_put_with_previous(&put, &message);
        check(answer(4, 4, 110)).unwrap();
        assert!(check(answer(5, 5, 110)).unwrap_err().contains("wrong key"));
        assert!(check(header(115)).unwrap_err().contains("no previous record"));
    }
}
