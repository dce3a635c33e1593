//! Prints responses of etcd's API in the output formats of `etcdctl`.

use std::io::{self, Write};

use kvorum_cli::etcdctl::Writer;
use kvorum_cli::etcdctl::json::{self, Json, Text, object, or_null};
use kvorum_cli::print::Output;
use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::response_op::Response;
use prost::Message;

use crate::etcdctl::fields::Fields;
use crate::etcdctl::{Failed, go};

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
    pub fn unsupported(self) -> Failed {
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

/// Prints responses to standard output. Each method that prints a whole response also flushes it.
pub struct Printer {
    pub format: Format,
    pub out: Writer,
}

impl Write for Printer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Prints text that is the same in all formats, and a line end.
pub fn lines(text: &str) -> Result<(), Failed> {
    let mut out = Output::start();
    out.line(text.as_bytes())?;
    Ok(out.end()?)
}

impl Printer {
    pub fn new(format: Format, hex: bool) -> Self {
        Printer {
            format,
            out: Writer::new(hex),
        }
    }

    /// Prints a response in the selected format. `simple` prints the simple format.
    pub fn response(
        &mut self,
        response: &(impl Json + Fields + Message),
        simple: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> Result<(), Failed> {
        match self.format {
            Format::Simple => simple(self)?,
            Format::Fields => response.fields(&mut self.out)?,
            Format::Json => self.json(response)?,
            Format::Protobuf => self.write_all(&response.encode_to_vec())?,
            Format::Table => return Err(self.format.unsupported()),
        }
        Ok(self.flush()?)
    }

    /// Prints a response whose simple format is `line`.
    pub fn confirm(&mut self, response: &(impl Json + Fields + Message), line: &str) -> Result<(), Failed> {
        self.response(response, |out| writeln!(out, "{line}"))
    }

    fn json(&mut self, value: &dyn Json) -> io::Result<()> {
        let mut text = String::new();
        value.write(&mut text);
        writeln!(self, "{text}")
    }

    pub fn get(&mut self, answer: &etcd::RangeResponse) -> Result<(), Failed> {
        self.response(answer, |printer| printer.out.pairs(&answer.kvs))
    }

    pub fn put(&mut self, answer: &etcd::PutResponse) -> Result<(), Failed> {
        self.response(answer, |out| out.simple_put(answer))
    }

    pub fn del(&mut self, answer: &etcd::DeleteRangeResponse) -> Result<(), Failed> {
        self.response(answer, |out| out.simple_del(answer))
    }

    fn simple_put(&mut self, answer: &etcd::PutResponse) -> io::Result<()> {
        writeln!(self, "OK")?;
        self.out.pairs(answer.prev_kv.as_slice())
    }

    fn simple_del(&mut self, answer: &etcd::DeleteRangeResponse) -> io::Result<()> {
        writeln!(self, "{}", answer.deleted)?;
        self.out.pairs(&answer.prev_kvs)
    }

    pub fn txn(&mut self, answer: &etcd::TxnResponse) -> Result<(), Failed> {
        self.response(answer, |printer| {
            writeln!(
                printer,
                "{}",
                if answer.succeeded { "SUCCESS" } else { "FAILURE" }
            )?;
            for operation in &answer.responses {
                writeln!(printer)?;
                match &operation.response {
                    Some(Response::ResponseRange(range)) => printer.out.pairs(&range.kvs)?,
                    Some(Response::ResponsePut(put)) => printer.simple_put(put)?,
                    Some(Response::ResponseDeleteRange(delete)) => printer.simple_del(delete)?,
                    // The command cannot request a nested transaction.
                    Some(Response::ResponseTxn(_)) | None => {}
                }
            }
            Ok(())
        })
    }

    pub fn watch(&mut self, answer: &etcd::WatchResponse) -> Result<(), Failed> {
        self.response(answer, |printer| printer.out.events(&answer.events))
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
            Format::Table => self.table(&HEAD, &rows())?,
            Format::Json if self.out.hex => {
                self.json(&json::hex_members(answer.header, None, &answer.members))?
            }
            _ => self.response(answer, |out| out.rows(&rows()))?,
        }
        Ok(self.flush()?)
    }

    /// Prints the response to a membership change. `hex` is its JSON with `--hex`.
    pub fn change(
        &mut self,
        answer: &(impl Json + Fields + Message),
        hex: &Text,
        line: &str,
    ) -> Result<(), Failed> {
        match self.format {
            Format::Json if self.out.hex => lines(&hex.0),
            _ => self.confirm(answer, line),
        }
    }

    pub fn alarms(&mut self, answer: &etcd::AlarmResponse) -> Result<(), Failed> {
        self.response(answer, |out| {
            answer.alarms.iter().try_for_each(|alarm| {
                let name = alarm.alarm().as_str_name();
                writeln!(out, "memberID:{} alarm:{name} ", alarm.member_id)
            })
        })
    }

    pub fn health(&mut self, all: &[Health]) -> Result<(), Failed> {
        match self.format {
            Format::Simple => {
                for Health {
                    endpoint,
                    took,
                    error,
                } in all
                {
                    match error {
                        None => writeln!(
                            self,
                            "{endpoint} is healthy: successfully committed proposal: took = {took}"
                        )?,
                        Some(why) => eprintln!("{endpoint} is unhealthy: failed to commit proposal: {why}"),
                    }
                }
            }
            Format::Fields => {
                for health in all {
                    self.out.quoted_field("Endpoint", &health.endpoint)?;
                    self.out.field("Health", health.error.is_none())?;
                    self.out.field("Took", &health.took)?;
                    self.out.field("Error", health.error.as_deref().unwrap_or(""))?;
                    writeln!(self)?;
                }
            }
            Format::Json => self.json_list(all, |health| {
                json::sparse(&[
                    ("endpoint", &health.endpoint),
                    ("health", &Some(health.error.is_none())),
                    ("took", &health.took),
                    ("error", &health.error),
                ])
            })?,
            Format::Table => {
                let row = |health: &Health| {
                    vec![
                        health.endpoint.clone(),
                        health.error.is_none().to_string(),
                        health.took.clone(),
                        health.error.clone().unwrap_or_default(),
                    ]
                };
                let rows: Vec<_> = all.iter().map(row).collect();
                self.table(&["endpoint", "health", "took", "error"], &rows)?;
            }
            Format::Protobuf => return Err(self.format.unsupported()),
        }
        Ok(self.flush()?)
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
        let rows = || all.iter().map(status_row).collect::<Vec<_>>();
        match self.format {
            Format::Simple => self.rows(&rows())?,
            Format::Table => self.table(&HEAD, &rows())?,
            Format::Fields => {
                for (endpoint, status) in all {
                    let downgrade = status.downgrade_info.clone().unwrap_or_default();
                    self.out.header_fields(status.header)?;
                    self.out.quoted_field("Version", &status.version)?;
                    self.out.quoted_field("StorageVersion", &status.storage_version)?;
                    self.out.field("DBSize", status.db_size)?;
                    self.out.field("DBSizeInUse", status.db_size_in_use)?;
                    self.out.field("DBSizeQuota", status.db_size_quota)?;
                    self.out.field("Leader", status.leader)?;
                    self.out.field("IsLearner", status.is_learner)?;
                    self.out.field("RaftIndex", status.raft_index)?;
                    self.out.field("RaftAppliedIndex", status.raft_applied_index)?;
                    self.out
                        .field("Errors", format_args!("[{}]", status.errors.join(" ")))?;
                    self.out.quoted_field("Endpoint", endpoint)?;
                    self.out
                        .quoted_field("DowngradeTargetVersion", &downgrade.target_version)?;
                    self.out.field("DowngradeEnabled", downgrade.enabled)?;
                    writeln!(self)?;
                }
            }
            Format::Json => self.json_list(all, |(endpoint, status)| {
                object(&[("Endpoint", endpoint), ("Status", status)])
            })?,
            Format::Protobuf => return Err(self.format.unsupported()),
        }
        Ok(self.flush()?)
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
            Format::Simple => self.rows(&rows())?,
            Format::Table => self.table(&["endpoint", "hash", "hash_revision"], &rows())?,
            Format::Fields => {
                for (endpoint, answer) in all {
                    self.out.header_fields(answer.header)?;
                    self.out.quoted_field("Endpoint", endpoint)?;
                    self.out.field("Hash", answer.hash)?;
                    self.out.field("HashRevision", answer.hash_revision)?;
                    writeln!(self)?;
                }
            }
            Format::Json => self.json_list(all, |(endpoint, hash)| {
                object(&[("Endpoint", endpoint), ("HashKV", hash)])
            })?,
            Format::Protobuf => return Err(self.format.unsupported()),
        }
        Ok(self.flush()?)
    }

    /// Prints the status of a saved snapshot like `etcdutl`, or without the version like `etcdctl` 3.5.
    pub fn snapshot(
        &mut self,
        status: &kvorum_lifecycle::restore::SnapshotStatus,
        with_version: bool,
    ) -> Result<(), Failed> {
        let (summary, keys) = (&status.summary, status.summary.keys);
        let own_hash = u32::from_be_bytes(summary.sha256[..4].try_into().expect("a SHA-256 is longer"));
        let (hash, bytes, version) = match &status.etcd {
            Some(etcd) => (etcd.hash, etcd.bytes, etcd.version.clone()),
            None => (own_hash, summary.bytes, String::new()),
        };
        let mut row = vec![
            format!("{hash:x}"),
            summary.revision.to_string(),
            keys.to_string(),
            go::size(i64::try_from(bytes).unwrap_or(i64::MAX)),
        ];
        row.extend(with_version.then(|| version.clone()));
        let head = &["hash", "revision", "total keys", "total size", "version"][..row.len()];
        match self.format {
            Format::Simple => self.rows(&[row])?,
            Format::Table => self.table(head, &[row])?,
            Format::Json => self.json(&object(&[
                ("hash", &hash),
                ("revision", &summary.revision),
                ("totalKey", &keys),
                ("totalSize", &bytes),
                ("version", &version),
            ]))?,
            Format::Fields => {
                self.out.field("Hash", hash)?;
                self.out.field("Revision", summary.revision)?;
                self.out.field("Keys", keys)?;
                self.out.field("Size", bytes)?;
                if with_version {
                    writeln!(self, "\"Version\" : {version}")?;
                }
            }
            Format::Protobuf => return Err(self.format.unsupported()),
        }
        Ok(self.flush()?)
    }

    fn json_list<T>(&mut self, all: &[T], one: impl Fn(&T) -> Text) -> io::Result<()> {
        self.json(&or_null(&all.iter().map(one).collect::<Vec<_>>()))
    }

    fn rows(&mut self, rows: &[Vec<String>]) -> io::Result<()> {
        rows.iter()
            .try_for_each(|row| writeln!(self, "{}", row.join(", ")))
    }

    fn table(&mut self, head: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
        self.write_all(go::table(head, rows).as_bytes())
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
