//! One line of the audit log: the user, the client's address, the request and its outcome.
//!
//! A line has a bounded length. It contains no values, passwords, tokens or hashes, because [`Target`] stores only keys
//! and names.

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use kvorum_model::{
    Access, Alarm, ApiToken, AuthCommand, Command, CompareTarget, KeyRange, RequestOp, Setting, TxnRequest,
};
use kvorum_replica::AdminRequest;
use serde::Serialize;

use crate::time::rfc_3339;

/// Maximum length of a key, name or error in a line, in bytes. The rest is cut off.
const TEXT_BYTES_MAX: usize = 512;
/// Maximum number of keys and ranges, counted together, in one audit line. Also the maximum number of peer addresses in
/// the line for a membership change.
const ITEMS_MAX: usize = 16;

/// How the user was authenticated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Proof {
    /// The user was not authenticated.
    #[default]
    None,
    /// The user was authenticated by a login token.
    Token,
    /// The user was authenticated by an API token.
    #[serde(rename = "api-token")]
    ApiToken,
    /// The user was authenticated by the client's TLS certificate.
    Certificate,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Ok,
    Denied,
    Failed,
}

/// The fields of one line of the audit log.
#[derive(Debug, Serialize)]
pub(super) struct Record<'a> {
    pub(super) time: String,
    pub(super) member: &'a str,
    pub(super) from: &'a str,
    pub(super) user: Option<&'a str>,
    pub(super) auth: Proof,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token_name: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) status_only: bool,
    pub(super) method: &'a str,
    #[serde(skip_serializing_if = "Target::is_empty")]
    pub(super) target: &'a Target,
    pub(super) outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<i64>,
}

/// A line that reports how many lines were lost.
#[derive(Debug, Serialize)]
struct Lost<'a> {
    time: String,
    member: &'a str,
    lost_lines: u64,
}

fn line(record: &impl Serialize) -> String {
    let mut line = serde_json::to_string(record).expect("records are structs of numbers and strings");
    line.push('\n');
    line
}

impl Record<'_> {
    pub(super) fn line(&self) -> String {
        line(self)
    }
}

/// Returns the line that reports the number of lost lines.
pub(super) fn lost(member: &str, lines: u64) -> String {
    line(&Lost {
        time: now(),
        member,
        lost_lines: lines,
    })
}

/// The current time in UTC with milliseconds, in the format of RFC 3339.
pub(super) fn now() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = rfc_3339(since.as_secs());
    let seconds = seconds.trim_end_matches('Z');
    format!("{seconds}.{:03}Z", since.subsec_millis())
}

/// Converts the first [`TEXT_BYTES_MAX`] bytes to text. Valid UTF-8 stays as it is, except that a backslash becomes
/// `\\`. Control characters and invalid bytes become `\xNN`.
///
/// If there are more bytes, the text ends with `\+N`, where N is the number of bytes that were left out.
pub(super) fn text(bytes: &[u8]) -> String {
    if str::from_utf8(bytes).is_ok_and(kvorum_proto::has_form_of_api_token) {
        return "(an API token)".to_owned();
    }
    let mut end = bytes.len().min(TEXT_BYTES_MAX);
    if end < bytes.len() {
        // Cut at a character boundary. A UTF-8 character has at most three continuation bytes.
        let is_inside = |at: &usize| bytes[*at] & 0xc0 == 0x80;
        end = (end - 3..=end).rev().find(|at| !is_inside(at)).unwrap_or(end);
    }
    let mut text = String::with_capacity(end);
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing to a string does not fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    };
    for chunk in bytes[..end].utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if c.is_control() => escape(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => text.push(c),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    if end < bytes.len() {
        let _ = write!(text, "\\+{}", bytes.len() - end);
    }
    text
}

/// The keys, users or other objects that a request reads or changes, as reported by [`crate::member::access`].
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// No particular object.
    Nothing,
    /// A key.
    Key(&'a str),
    /// A range of keys.
    Range(&'a KeyRange),
    /// The keys of a transaction.
    Txn(&'a TxnRequest),
    /// The lease with this ID.
    Lease(i64),
    /// The user with this name.
    User(&'a str),
    /// The role with this name.
    Role(&'a str),
    /// A member: its ID (0 if unknown) and its name (empty if unknown).
    Member(u64, &'a str),
    /// The join token with this ID.
    JoinToken(u64),
    /// The objects that a command changes, such as keys, a lease or a user.
    Command(&'a Command),
    /// The member that a membership change adds, removes or changes.
    Change(&'a AdminRequest),
}

/// A range of keys. If `to` is `None`, the range has no end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Range {
    from: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
}

/// The `target` field of an audit line: the objects that the request reads or changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Target {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ranges: Vec<Range>,
    /// Number of operations and comparisons whose keys were left out because of [`ITEMS_MAX`].
    #[serde(skip_serializing_if = "is_zero")]
    more: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    /// The name of an API token.
    #[serde(skip_serializing_if = "Option::is_none")]
    token_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member_id: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    peer_addresses: Vec<String>,
    /// The ID of a join token.
    #[serde(skip_serializing_if = "Option::is_none")]
    join_token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alarm: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compact_revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_bytes_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    soft_quota_bytes: Option<u64>,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl Target {
    pub(super) fn of(subject: Subject<'_>) -> Target {
        let mut target = Target::default();
        target.add(subject);
        target
    }

    fn is_empty(&self) -> bool {
        *self == Target::default()
    }

    pub(super) fn add(&mut self, subject: Subject<'_>) {
        match subject {
            Subject::Nothing => {}
            Subject::Key(key) => self.add_key(&bytes::Bytes::copy_from_slice(key.as_bytes())),
            Subject::Range(range) => self.add_range(range),
            Subject::Txn(txn) => self.add_txn(txn),
            Subject::Lease(id) => self.lease = Some(format!("{id:016x}")),
            Subject::User(name) => self.user = Some(text(name.as_bytes())),
            Subject::Role(name) => self.role = Some(text(name.as_bytes())),
            Subject::Member(id, name) => self.add_member(id, name, &[]),
            Subject::JoinToken(id) => self.join_token = Some(id),
            Subject::Command(command) => self.add_command(command),
            Subject::Change(request) => self.add_change(request),
        }
    }

    fn add_range(&mut self, range: &KeyRange) {
        let from = text(&range.key);
        let has_room = self.keys.len() + self.ranges.len() < ITEMS_MAX;
        if range.is_point() {
            match self.keys.contains(&from) {
                true => {}
                false if has_room => self.keys.push(from),
                false => self.more += 1,
            }
            return;
        }
        let to = (!range.is_from_key()).then(|| text(&range.end));
        let range = Range { from, to };
        match self.ranges.contains(&range) {
            true => {}
            false if has_room => self.ranges.push(range),
            false => self.more += 1,
        }
    }

    /// Adds the keys of a transaction. An audit line holds at most [`ITEMS_MAX`] keys, so written keys come first.
    fn add_txn(&mut self, txn: &TxnRequest) {
        self.add_writes(txn);
        self.add_reads(txn);
    }

    fn add_writes(&mut self, txn: &TxnRequest) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match operation {
                RequestOp::Put(put) => self.add_key(&put.key),
                RequestOp::DeleteRange(delete) => self.add_range(&delete.range),
                RequestOp::Txn(nested) => self.add_writes(nested),
                RequestOp::Range(_) => {}
            }
        }
    }

    fn add_reads(&mut self, txn: &TxnRequest) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match operation {
                RequestOp::Range(read) => self.add_range(&read.range),
                RequestOp::Txn(nested) => self.add_reads(nested),
                RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
            }
        }
        for compare in &txn.compare {
            // A `LiveKeys` comparison checks the store's total key count, so there is no key to record.
            if !matches!(compare.target, CompareTarget::LiveKeys(_)) {
                self.add_range(&compare.range);
            }
        }
    }

    fn add_key(&mut self, key: &bytes::Bytes) {
        self.add_range(&KeyRange::point(key.clone()));
    }

    fn add_member(&mut self, id: u64, name: &str, addresses: &[String]) {
        if id != 0 {
            self.member_id = Some(format!("{id:016x}"));
        }
        if !name.is_empty() {
            self.member = Some(text(name.as_bytes()));
        }
        if !addresses.is_empty() {
            let shown = addresses.iter().take(ITEMS_MAX);
            self.peer_addresses = shown.map(|address| text(address.as_bytes())).collect();
        }
    }

    fn add_command(&mut self, command: &Command) {
        match command {
            Command::Put(put) => self.add_key(&put.key),
            Command::DeleteRange(delete) => self.add_range(&delete.range),
            Command::Txn(txn) => self.add_txn(txn),
            Command::Compact(revision) => self.compact_revision = Some(*revision),
            Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id, .. } => self.add(Subject::Lease(*id)),
            Command::SetAlarm {
                alarm,
                member,
                raised,
            } => {
                self.add_member(*member, "", &[]);
                self.alarm = Some(match (alarm, raised) {
                    (Alarm::NoSpace, true) => "activate NOSPACE",
                    (Alarm::NoSpace, false) => "disarm NOSPACE",
                    (Alarm::Corrupt, true) => "activate CORRUPT",
                    (Alarm::Corrupt, false) => "disarm CORRUPT",
                });
            }
            Command::MoveMember { id, peer_addresses } => self.add_member(*id, "", peer_addresses),
            Command::Auth(change) => self.add_auth(change),
            Command::DeleteJoinToken(id) => self.join_token = Some(*id),
            Command::ClusterSetting(Setting::HistoryMs(ms)) => self.history_ms = Some(*ms),
            Command::ClusterSetting(Setting::KeyBytesMax(bytes)) => self.key_bytes_max = Some(*bytes),
            Command::ClusterSetting(Setting::Quotas(quotas)) => {
                self.quota_bytes = quotas.quota_bytes;
                self.soft_quota_bytes = Some(quotas.soft_quota_bytes);
            }
            Command::CreateJoinToken { .. }
            | Command::UseJoinToken { .. }
            | Command::Register
            | Command::ExpireSessions(_)
            | Command::ExpireIdempotencyKeys
            | Command::ClusterInit { .. }
            | Command::PublishMember(_)
            | Command::AddMember(_)
            | Command::RemoveMember(_)
            | Command::ClusterSetting(Setting::FeatureLevel(_) | Setting::Size(_) | Setting::StandbyOf(_))
            | Command::StandbyPart(_)
            | Command::WallClock { .. }
            | Command::Batch(_)
            | Command::LeaseCheckpoint { .. } => {}
        }
    }

    fn add_auth(&mut self, change: &AuthCommand) {
        match change {
            AuthCommand::Enable | AuthCommand::Disable | AuthCommand::LogOut(_) => {}
            AuthCommand::TokenCreate(ApiToken { user, name, .. })
            | AuthCommand::TokenRevoke { user, name } => {
                self.add(Subject::User(user));
                self.token_name = Some(text(name.as_bytes()));
            }
            AuthCommand::Authenticate { user: name, .. }
            | AuthCommand::UserAdd { name, .. }
            | AuthCommand::UserDelete { name }
            | AuthCommand::UserChangePassword { name, .. } => self.add(Subject::User(name)),
            AuthCommand::UserGrantRole { name, role } | AuthCommand::UserRevokeRole { name, role } => {
                self.add(Subject::User(name));
                self.add(Subject::Role(role));
            }
            AuthCommand::RoleAdd { name } | AuthCommand::RoleDelete { name } => self.add(Subject::Role(name)),
            AuthCommand::RoleGrantPermission { name, permission } => {
                self.add(Subject::Role(name));
                self.add_range(&permission.range);
                self.access = Some(match permission.access {
                    Access::Read => "read",
                    Access::Write => "write",
                    Access::ReadWrite => "readwrite",
                });
            }
            AuthCommand::RoleRevokePermission { name, range } => {
                self.add(Subject::Role(name));
                self.add_range(range);
            }
        }
    }

    fn add_change(&mut self, request: &AdminRequest) {
        match request {
            AdminRequest::AddLearner(record) | AdminRequest::Register(record) => {
                self.add_member(record.id, &record.name, &record.peer_addresses);
            }
            AdminRequest::RegisterWithToken { record, token, .. } => {
                self.add_member(record.id, &record.name, &record.peer_addresses);
                self.join_token = Some(*token);
            }
            AdminRequest::Promote(id) | AdminRequest::Remove(id) | AdminRequest::Transfer(id) => {
                self.add_member(*id, "", &[]);
            }
            AdminRequest::Replace { old, new, .. } => self.add_member(*old, &new.name, &new.peer_addresses),
            AdminRequest::Checked { request, .. } => self.add_change(request),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use kvorum_model::{Compare, CompareResult, DeleteRangeRequest, PutRequest, Secret};
    use serde_json::{Value, json};

    use super::*;

    fn shown(subject: Subject<'_>) -> Value {
        serde_json::to_value(Target::of(subject)).unwrap()
    }

    fn put(key: impl Into<Bytes>) -> PutRequest {
        PutRequest {
            key: key.into(),
            value: "hidden".into(),
            ..PutRequest::default()
        }
    }

    /// Converts the output of [`text`] back to bytes.
    fn parsed(text: &str) -> Vec<u8> {
        let (mut bytes, mut rest) = (Vec::new(), text);
        while let Some(at) = rest.find('\\') {
            bytes.extend_from_slice(&rest.as_bytes()[..at]);
            rest = &rest[at + 1..];
            match rest.strip_prefix('x') {
                Some(digits) => {
                    bytes.push(u8::from_str_radix(&digits[..2], 16).unwrap());
                    rest = &digits[2..];
                }
                None => {
                    rest = rest.strip_prefix('\\').unwrap();
                    bytes.push(b'\\');
                }
            }
        }
        bytes.extend_from_slice(rest.as_bytes());
        bytes
    }

    #[test]
    fn keys_stay_readable_and_lose_nothing() {
        for (key, expected) in [
            (&b"app/1"[..], "app/1"),
            (
                "gr\u{fc}\u{df}e/\u{1f980}".as_bytes(),
                "gr\u{fc}\u{df}e/\u{1f980}",
            ),
            (b"\"quoted\" key", "\"quoted\" key"),
            (b"C:\\dir", "C:\\\\dir"),
            (b"\\xff", "\\\\xff"),
            (b"a\xffb\xc3", "a\\xffb\\xc3"),
            (b"two\nlines\0", "two\\x0alines\\x00"),
            // Terminals interpret this character, U+009B, as the start of an escape sequence.
            ("\u{9b}31m".as_bytes(), "\\xc2\\x9b31m"),
            (b"", ""),
        ] {
            assert_eq!(text(key), expected);
            assert_eq!(parsed(expected), key);
        }
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(parsed(&text(&all)), all);
    }

    #[test]
    fn long_keys_are_cut_with_a_mark() {
        let longest = "x".repeat(TEXT_BYTES_MAX);
        assert_eq!(text(longest.as_bytes()), longest);
        assert_eq!(text(format!("{longest}yz").as_bytes()), format!("{longest}\\+2"));
        // A four-byte character is not split.
        let before = "x".repeat(TEXT_BYTES_MAX - 2);
        let cut = text(format!("{before}\u{1f980}").as_bytes());
        assert_eq!(cut, format!("{before}\\+4"));
        // Bytes that are not valid UTF-8 are cut exactly at the limit.
        let bytes = vec![0x80; TEXT_BYTES_MAX + 1];
        assert_eq!(text(&bytes), format!("{}\\+1", "\\x80".repeat(TEXT_BYTES_MAX)));
    }

    #[test]
    fn a_transaction_names_each_key_once_and_a_limited_number_of_them() {
        let compare = |key: &str| Compare {
            range: KeyRange::point(key.to_owned()),
            result: CompareResult::Equal,
            target: CompareTarget::Value("hidden".into()),
        };
        let delete = DeleteRangeRequest {
            range: KeyRange::prefix(b"old/"),
            prev_kv: false,
        };
        let nested = TxnRequest {
            compare: vec![compare("inner")],
            success: vec![RequestOp::Put(put("nested"))],
            ..TxnRequest::default()
        };
        let txn = TxnRequest {
            compare: vec![compare("a"), compare("guard")],
            success: vec![RequestOp::Put(put("a")), RequestOp::DeleteRange(delete)],
            failure: vec![RequestOp::Txn(nested), RequestOp::Put(put("later"))],
        };
        let expected = json!({
            "keys": ["a", "nested", "later", "inner", "guard"],
            "ranges": [{ "from": "old/", "to": "old0" }],
        });
        assert_eq!(shown(Subject::Txn(&txn)), expected);

        let many = |count: usize| TxnRequest {
            success: (0..count).map(|n| RequestOp::Put(put(format!("k{n}")))).collect(),
            ..TxnRequest::default()
        };
        // Repeated keys do not count towards the limit.
        let mut twice = many(ITEMS_MAX);
        twice.failure = twice.success.clone();
        let all = shown(Subject::Txn(&twice));
        assert_eq!(
            (all["keys"].as_array().unwrap().len(), all.get("more")),
            (16, None)
        );
        let some = shown(Subject::Txn(&many(ITEMS_MAX + 3)));
        assert_eq!(
            (some["keys"].as_array().unwrap().len(), &some["more"]),
            (16, &json!(3))
        );
    }

    #[test]
    fn commands_show_names_and_no_secrets() {
        let check = |command: Command, expected: Value| {
            let shown = shown(Subject::Command(&command));
            assert_eq!(shown, expected);
        };
        let secret = || Secret(Bytes::from_static(b"hidden"));
        check(Command::Put(put("k")), json!({ "keys": ["k"] }));
        let all = DeleteRangeRequest {
            range: KeyRange::prefix(b""),
            prev_kv: false,
        };
        check(
            Command::DeleteRange(all),
            json!({ "ranges": [{ "from": "\\x00" }] }),
        );
        check(
            Command::LeaseRevoke {
                id: 0x0069_4d81,
                expiry: None,
            },
            json!({ "lease": "0000000000694d81" }),
        );
        let add = AuthCommand::UserAdd {
            name: "alice".into(),
            password: secret(),
            no_password: false,
        };
        check(Command::Auth(add), json!({ "user": "alice" }));
        let log_in = AuthCommand::Authenticate {
            user: "alice".into(),
            token: secret(),
            auth_revision: 1,
        };
        check(Command::Auth(log_in), json!({ "user": "alice" }));
        let grant = AuthCommand::RoleGrantPermission {
            name: "web".into(),
            permission: kvorum_model::Permission {
                access: Access::ReadWrite,
                range: KeyRange::prefix(b"app/"),
            },
        };
        let expected = json!({
            "role": "web",
            "access": "readwrite",
            "ranges": [{ "from": "app/", "to": "app0" }],
        });
        check(Command::Auth(grant), expected);
    }
}
