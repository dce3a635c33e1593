//! Prints responses of etcd's API in the output formats of `etcdctl`.

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvorum_cli::print::Output;
use kvorum_client::proto::etcd;
use kvorum_client::proto::mvcc::KeyValue;
use prost::Message;
use serde_json::{Map, Value, json};

use super::{Failed, go};

/// An output format: the value of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    /// The format with this name.
    pub fn of(name: &str) -> Option<Format> {
        Some(match name {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return None,
        })
    }

    /// The error of a command that cannot print this format.
    fn unsupported(self) -> Failed {
        let name = match self {
            Format::Simple => "simple",
            Format::Fields => "fields",
            Format::Json => "json",
            Format::Protobuf => "protobuf",
            Format::Table => "table",
        };
        Failed::feature(format!("{name} not supported as output format"))
    }
}

/// The health of one endpoint.
pub struct Health {
    pub endpoint: String,
    pub took: String,
    pub error: Option<String>,
}

/// Prints responses to standard output.
pub struct Printer {
    format: Format,
    hex: bool,
    /// Print values without their keys.
    pub value_only: bool,
    out: Output,
}

/// Prints `"Name" : value`.
macro_rules! field {
    ($out:expr, $name:expr, $($value:tt)*) => {
        writeln!($out, "\"{}\" : {}", $name, format_args!($($value)*))
    };
}

impl Printer {
    pub fn new(format: Format, hex: bool) -> Self {
        Printer {
            format,
            hex,
            value_only: false,
            out: Output::start(),
        }
    }

    pub fn format(&self) -> Format {
        self.format
    }

    /// Flushes the buffer.
    pub fn end(self) -> Result<(), Failed> {
        Ok(self.out.end()?)
    }

    /// Prints a line.
    pub fn line(&mut self, text: &str) -> Result<(), Failed> {
        Ok(writeln!(self.out, "{text}")?)
    }

    fn json(&mut self, value: &Value) -> Result<(), Failed> {
        Ok(self.out.json(value)?)
    }

    fn protobuf(&mut self, message: &impl Message) -> Result<(), Failed> {
        Ok(self.out.write_all(&message.encode_to_vec())?)
    }

    fn id(&self, id: u64) -> String {
        match self.hex {
            true => format!("{id:x}"),
            false => id.to_string(),
        }
    }

    /// Prints the key on one line and the value on the next, or only the value.
    fn pair(&mut self, kv: &KeyValue) -> io::Result<()> {
        let parts = [(&kv.key, !self.value_only), (&kv.value, true)];
        for (bytes, _) in parts.into_iter().filter(|(_, is_wanted)| *is_wanted) {
            match self.hex {
                true => self.out.write_all(go::hex(bytes).as_bytes())?,
                false => self.out.write_all(bytes)?,
            }
            self.out.write_all(b"\n")?;
        }
        Ok(())
    }

    fn kv_fields(&mut self, prefix: &str, kv: &KeyValue) -> io::Result<()> {
        let out = &mut self.out;
        field!(out, format_args!("{prefix}Key"), "{}", go::quoted(&kv.key))?;
        field!(
            out,
            format_args!("{prefix}CreateRevision"),
            "{}",
            kv.create_revision
        )?;
        field!(out, format_args!("{prefix}ModRevision"), "{}", kv.mod_revision)?;
        field!(out, format_args!("{prefix}Version"), "{}", kv.version)?;
        field!(out, format_args!("{prefix}Value"), "{}", go::quoted(&kv.value))?;
        match self.hex {
            true => field!(out, format_args!("{prefix}Lease"), "{:016x}", kv.lease),
            false => field!(out, format_args!("{prefix}Lease"), "{}", kv.lease),
        }
    }

    fn header_fields(&mut self, header: &Option<etcd::ResponseHeader>) -> io::Result<()> {
        let header = header.unwrap_or_default();
        let (cluster, member) = (self.id(header.cluster_id), self.id(header.member_id));
        field!(self.out, "ClusterID", "{cluster}")?;
        field!(self.out, "MemberID", "{member}")?;
        if header.revision > 0 {
            field!(self.out, "Revision", "{}", header.revision)?;
        }
        field!(self.out, "RaftTerm", "{}", header.raft_term)
    }

    pub fn get(&mut self, answer: &etcd::RangeResponse) -> Result<(), Failed> {
        match self.format {
            Format::Simple => {
                for kv in &answer.kvs {
                    self.pair(kv)?;
                }
                Ok(())
            }
            Format::Fields => {
                self.header_fields(&answer.header)?;
                for kv in &answer.kvs {
                    self.kv_fields("", kv)?;
                }
                field!(self.out, "More", "{}", answer.more)?;
                Ok(field!(self.out, "Count", "{}", answer.count)?)
            }
            Format::Json => self.json(&object([
                ("header", header(&answer.header)),
                ("kvs", answer.kvs.iter().map(record).collect()),
                ("more", answer.more.into()),
                ("count", answer.count.into()),
            ])),
            Format::Protobuf => self.protobuf(answer),
            Format::Table => Err(self.format.unsupported()),
        }
    }

    pub fn put(&mut self, answer: &etcd::PutResponse) -> Result<(), Failed> {
        match self.format {
            Format::Simple => {
                self.line("OK")?;
                Ok(answer.prev_kv.iter().try_for_each(|kv| self.pair(kv))?)
            }
            Format::Fields => {
                self.header_fields(&answer.header)?;
                let before = answer.prev_kv.iter();
                Ok(before.into_iter().try_for_each(|kv| self.kv_fields("Prev", kv))?)
            }
            Format::Json => self.json(&object([
                ("header", header(&answer.header)),
                ("prev_kv", answer.prev_kv.as_ref().map_or(Value::Null, record)),
            ])),
            Format::Protobuf => self.protobuf(answer),
            Format::Table => Err(self.format.unsupported()),
        }
    }

    pub fn del(&mut self, answer: &etcd::DeleteRangeResponse) -> Result<(), Failed> {
        match self.format {
            Format::Simple => {
                self.line(&answer.deleted.to_string())?;
                Ok(answer.prev_kvs.iter().try_for_each(|kv| self.pair(kv))?)
            }
            Format::Fields => {
                self.header_fields(&answer.header)?;
                field!(self.out, "Deleted", "{}", answer.deleted)?;
                Ok(answer
                    .prev_kvs
                    .iter()
                    .try_for_each(|kv| self.kv_fields("Prev", kv))?)
            }
            Format::Json => self.json(&object([
                ("header", header(&answer.header)),
                ("deleted", answer.deleted.into()),
                ("prev_kvs", answer.prev_kvs.iter().map(record).collect()),
            ])),
            Format::Protobuf => self.protobuf(answer),
            Format::Table => Err(self.format.unsupported()),
        }
    }

    pub fn members(&mut self, answer: &etcd::MemberListResponse) -> Result<(), Failed> {
        const HEAD: [&str; 6] = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
        let rows = || {
            let row = |member: &etcd::Member| {
                let state = if member.name.is_empty() {
                    "unstarted"
                } else {
                    "started"
                };
                vec![
                    format!("{:x}", member.id),
                    state.to_owned(),
                    member.name.clone(),
                    member.peer_ur_ls.join(","),
                    member.client_ur_ls.join(","),
                    member.is_learner.to_string(),
                ]
            };
            answer.members.iter().map(row).collect::<Vec<_>>()
        };
        match self.format {
            Format::Simple => self.rows(&rows()),
            Format::Table => Ok(self.out.write_all(go::table(&HEAD, &rows()).as_bytes())?),
            Format::Fields => {
                self.header_fields(&answer.header)?;
                for member in &answer.members {
                    let id = self.id(member.id);
                    field!(self.out, "ID", "{id}")?;
                    field!(self.out, "Name", "{}", go::quoted(member.name.as_bytes()))?;
                    for url in &member.peer_ur_ls {
                        field!(self.out, "PeerURL", "{}", go::quoted(url.as_bytes()))?;
                    }
                    for url in &member.client_ur_ls {
                        field!(self.out, "ClientURL", "{}", go::quoted(url.as_bytes()))?;
                    }
                    field!(self.out, "IsLearner", "{}", member.is_learner)?;
                    writeln!(self.out)?;
                }
                Ok(())
            }
            Format::Json if self.hex => {
                let of = answer.header.unwrap_or_default();
                let member = |member: &etcd::Member| {
                    json!({
                        "ID": format!("{:x}", member.id),
                        "name": member.name,
                        "peerURLs": member.peer_ur_ls,
                        "clientURLs": member.client_ur_ls,
                    })
                };
                self.json(&json!({
                    "header": {
                        "cluster_id": format!("{:x}", of.cluster_id),
                        "member_id": format!("{:x}", of.member_id),
                        "raft_term": of.raft_term,
                    },
                    "members": answer.members.iter().map(member).collect::<Vec<_>>(),
                }))
            }
            Format::Json => self.json(&object([
                ("header", header(&answer.header)),
                ("members", answer.members.iter().map(member).collect()),
            ])),
            Format::Protobuf => self.protobuf(answer),
        }
    }

    /// Prints the response to a membership change or a leadership transfer. The simple format prints `text`, and the
    /// protobuf format prints `message`. JSON prints the response header (`of`), then the fields in `more`.
    pub fn change(
        &mut self,
        text: &str,
        of: &Option<etcd::ResponseHeader>,
        more: [(&str, Value); 2],
        message: &impl Message,
    ) -> Result<(), Failed> {
        let [one, other] = more;
        match self.format {
            Format::Simple => self.line(text),
            Format::Json => self.json(&object([("header", header(of)), one, other])),
            Format::Protobuf => self.protobuf(message),
            Format::Fields | Format::Table => Err(self.format.unsupported()),
        }
    }

    pub fn alarms(&mut self, answer: &etcd::AlarmResponse) -> Result<(), Failed> {
        match self.format {
            Format::Simple => {
                for alarm in &answer.alarms {
                    let name = alarm.alarm().as_str_name();
                    writeln!(self.out, "memberID:{} alarm:{name} ", alarm.member_id)?;
                }
                Ok(())
            }
            Format::Fields => {
                self.header_fields(&answer.header)?;
                for alarm in &answer.alarms {
                    let id = self.id(alarm.member_id);
                    field!(self.out, "MemberID", "{id}")?;
                    field!(self.out, "AlarmType", "{}", alarm.alarm().as_str_name())?;
                    writeln!(self.out)?;
                }
                Ok(())
            }
            Format::Json => {
                let alarm = |alarm: &etcd::AlarmMember| {
                    object([
                        ("memberID", alarm.member_id.into()),
                        ("alarm", alarm.alarm.into()),
                    ])
                };
                let alarms = answer.alarms.iter().map(alarm).collect();
                self.json(&object([("header", header(&answer.header)), ("alarms", alarms)]))
            }
            Format::Protobuf => self.protobuf(answer),
            Format::Table => Err(self.format.unsupported()),
        }
    }

    pub fn health(&mut self, all: &[Health]) -> Result<(), Failed> {
        let is_healthy = |health: &Health| health.error.is_none();
        match self.format {
            Format::Simple => {
                for health in all {
                    let endpoint = &health.endpoint;
                    match &health.error {
                        None => self.line(&format!(
                            "{endpoint} is healthy: successfully committed proposal: took = {}",
                            health.took
                        ))?,
                        Some(why) => {
                            eprintln!("{endpoint} is unhealthy: failed to commit proposal: {why}");
                        }
                    }
                }
                Ok(())
            }
            Format::Fields => {
                for health in all {
                    field!(self.out, "Endpoint", "{}", go::quoted(health.endpoint.as_bytes()))?;
                    field!(self.out, "Health", "{}", is_healthy(health))?;
                    field!(self.out, "Took", "{}", health.took)?;
                    field!(self.out, "Error", "{}", health.error.as_deref().unwrap_or(""))?;
                    writeln!(self.out)?;
                }
                Ok(())
            }
            Format::Json => {
                let one = |health: &Health| {
                    let mut json = json!({
                        "endpoint": health.endpoint, "health": is_healthy(health), "took": health.took,
                    });
                    if let Some(why) = &health.error {
                        json["error"] = why.as_str().into();
                    }
                    json
                };
                self.json(&all.iter().map(one).collect())
            }
            Format::Table => {
                let row = |health: &Health| {
                    vec![
                        health.endpoint.clone(),
                        is_healthy(health).to_string(),
                        health.took.clone(),
                        health.error.clone().unwrap_or_default(),
                    ]
                };
                let rows: Vec<_> = all.iter().map(row).collect();
                let table = go::table(&["endpoint", "health", "took", "error"], &rows);
                Ok(self.out.write_all(table.as_bytes())?)
            }
            Format::Protobuf => Err(self.format.unsupported()),
        }
    }

    pub fn status(&mut self, all: &[(String, etcd::StatusResponse)]) -> Result<(), Failed> {
        const HEAD: [&str; 16] = [
            "endpoint",
            "ID",
            "version",
            "storage version",
            "db size",
            "in use",
            "percentage not in use",
            "quota",
            "is leader",
            "is learner",
            "raft term",
            "raft index",
            "raft applied index",
            "errors",
            "downgrade target version",
            "downgrade enabled",
        ];
        match self.format {
            Format::Simple => self.rows(&all.iter().map(status_row).collect::<Vec<_>>()),
            Format::Table => {
                let rows: Vec<_> = all.iter().map(status_row).collect();
                Ok(self.out.write_all(go::table(&HEAD, &rows).as_bytes())?)
            }
            Format::Fields => {
                for (endpoint, status) in all {
                    self.header_fields(&status.header)?;
                    let downgrade = status.downgrade_info.clone().unwrap_or_default();
                    let out = &mut self.out;
                    field!(out, "Version", "{}", go::quoted(status.version.as_bytes()))?;
                    let storage = go::quoted(status.storage_version.as_bytes());
                    field!(out, "StorageVersion", "{storage}")?;
                    field!(out, "DBSize", "{}", status.db_size)?;
                    field!(out, "DBSizeInUse", "{}", status.db_size_in_use)?;
                    field!(out, "DBSizeQuota", "{}", status.db_size_quota)?;
                    field!(out, "Leader", "{}", status.leader)?;
                    field!(out, "IsLearner", "{}", status.is_learner)?;
                    field!(out, "RaftIndex", "{}", status.raft_index)?;
                    field!(out, "RaftAppliedIndex", "{}", status.raft_applied_index)?;
                    field!(out, "Errors", "[{}]", status.errors.join(" "))?;
                    field!(out, "Endpoint", "{}", go::quoted(endpoint.as_bytes()))?;
                    let target = go::quoted(downgrade.target_version.as_bytes());
                    field!(out, "DowngradeTargetVersion", "{target}")?;
                    field!(out, "DowngradeEnabled", "{}", downgrade.enabled)?;
                    writeln!(out)?;
                }
                Ok(())
            }
            Format::Json => {
                let one = |(endpoint, status): &(String, etcd::StatusResponse)| {
                    let downgrade = status.downgrade_info.as_ref().map_or(Value::Null, |info| {
                        object([
                            ("enabled", info.enabled.into()),
                            ("targetVersion", info.target_version.as_str().into()),
                        ])
                    });
                    let status = object([
                        ("header", header(&status.header)),
                        ("version", status.version.as_str().into()),
                        ("dbSize", status.db_size.into()),
                        ("leader", status.leader.into()),
                        ("raftIndex", status.raft_index.into()),
                        ("raftTerm", status.raft_term.into()),
                        ("raftAppliedIndex", status.raft_applied_index.into()),
                        ("errors", status.errors.clone().into()),
                        ("dbSizeInUse", status.db_size_in_use.into()),
                        ("isLearner", status.is_learner.into()),
                        ("storageVersion", status.storage_version.as_str().into()),
                        ("dbSizeQuota", status.db_size_quota.into()),
                        ("downgradeInfo", downgrade),
                    ]);
                    json!({"Endpoint": endpoint, "Status": status})
                };
                self.json(&all.iter().map(one).collect())
            }
            Format::Protobuf => Err(self.format.unsupported()),
        }
    }

    pub fn hashes(&mut self, all: &[(String, etcd::HashKvResponse)]) -> Result<(), Failed> {
        let rows = || {
            let row = |(endpoint, answer): &(String, etcd::HashKvResponse)| {
                vec![
                    endpoint.clone(),
                    answer.hash.to_string(),
                    answer.hash_revision.to_string(),
                ]
            };
            all.iter().map(row).collect::<Vec<_>>()
        };
        match self.format {
            Format::Simple => self.rows(&rows()),
            Format::Table => {
                let table = go::table(&["endpoint", "hash", "hash_revision"], &rows());
                Ok(self.out.write_all(table.as_bytes())?)
            }
            Format::Fields => {
                for (endpoint, answer) in all {
                    self.header_fields(&answer.header)?;
                    field!(self.out, "Endpoint", "{}", go::quoted(endpoint.as_bytes()))?;
                    field!(self.out, "Hash", "{}", answer.hash)?;
                    field!(self.out, "HashRevision", "{}", answer.hash_revision)?;
                    writeln!(self.out)?;
                }
                Ok(())
            }
            Format::Json => {
                let one = |(endpoint, answer): &(String, etcd::HashKvResponse)| {
                    let hash = object([
                        ("header", header(&answer.header)),
                        ("hash", answer.hash.into()),
                        ("compact_revision", answer.compact_revision.into()),
                        ("hash_revision", answer.hash_revision.into()),
                    ]);
                    json!({"Endpoint": endpoint, "HashKV": hash})
                };
                self.json(&all.iter().map(one).collect())
            }
            Format::Protobuf => Err(self.format.unsupported()),
        }
    }

    /// Prints the status of a saved snapshot like `etcdctl` 3.5. Version 3.6 no longer has this command.
    pub fn snapshot(&mut self, summary: &kvorum_runtime::SnapshotSummary) -> Result<(), Failed> {
        let hash = u32::from_be_bytes(summary.sha256[..4].try_into().expect("a SHA-256 is longer"));
        let (keys, bytes) = (summary.keys, summary.bytes);
        let row = vec![
            format!("{hash:x}"),
            summary.revision.to_string(),
            keys.to_string(),
            go::size(i64::try_from(bytes).unwrap_or(i64::MAX)),
        ];
        match self.format {
            Format::Simple => self.rows(&[row]),
            Format::Table => {
                let table = go::table(&["hash", "revision", "total keys", "total size"], &[row]);
                Ok(self.out.write_all(table.as_bytes())?)
            }
            Format::Json => self.json(&json!({
                "hash": hash, "revision": summary.revision, "totalKey": keys, "totalSize": bytes, "version": "",
            })),
            Format::Fields => {
                field!(self.out, "Hash", "{hash}")?;
                field!(self.out, "Revision", "{}", summary.revision)?;
                field!(self.out, "Keys", "{keys}")?;
                Ok(field!(self.out, "Size", "{bytes}")?)
            }
            Format::Protobuf => Err(self.format.unsupported()),
        }
    }

    fn rows(&mut self, rows: &[Vec<String>]) -> Result<(), Failed> {
        rows.iter().try_for_each(|row| self.line(&row.join(", ")))
    }
}

fn status_row((endpoint, status): &(String, etcd::StatusResponse)) -> Vec<String> {
    let id = status.header.unwrap_or_default().member_id;
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    // An empty store has size 0. Show it as 100% in use instead of dividing by zero.
    let in_use = (status.db_size_in_use * 100)
        .checked_div(status.db_size)
        .unwrap_or(100);
    vec![
        endpoint.clone(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        go::size(status.db_size),
        go::size(status.db_size_in_use),
        format!("{}%", 100 - in_use),
        go::size(status.db_size_quota),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// A JSON object without empty fields, as with Go's `omitempty`.
pub fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(all) => all.is_empty(),
        Value::Bool(true) | Value::Object(_) => false,
    };
    let fields = fields.into_iter().filter(|(_, value)| !is_empty(value));
    Value::Object(Map::from_iter(
        fields.map(|(name, value)| (name.to_owned(), value)),
    ))
}

fn header(header: &Option<etcd::ResponseHeader>) -> Value {
    let header = header.unwrap_or_default();
    object([
        ("cluster_id", header.cluster_id.into()),
        ("member_id", header.member_id.into()),
        ("revision", header.revision.into()),
        ("raft_term", header.raft_term.into()),
    ])
}

fn record(kv: &KeyValue) -> Value {
    object([
        ("key", BASE64.encode(&kv.key).into()),
        ("create_revision", kv.create_revision.into()),
        ("mod_revision", kv.mod_revision.into()),
        ("version", kv.version.into()),
        ("value", BASE64.encode(&kv.value).into()),
        ("lease", kv.lease.into()),
    ])
}

/// A member as JSON.
pub fn member(member: &etcd::Member) -> Value {
    object([
        ("ID", member.id.into()),
        ("name", member.name.as_str().into()),
        ("peerURLs", member.peer_ur_ls.clone().into()),
        ("clientURLs", member.client_ur_ls.clone().into()),
        ("isLearner", member.is_learner.into()),
    ])
}
