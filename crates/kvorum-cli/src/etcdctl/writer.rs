//! The lines of the output formats `simple` and `fields`.

use std::fmt::Display;
use std::io::{self, Write};

use kvorum_client::proto::etcd::ResponseHeader;
use kvorum_client::proto::mvcc::{Event, KeyValue};

use super::go;
use crate::escape;
use crate::print::Output;

/// Buffered standard output, with the flags that change how records are printed.
pub struct Writer {
    pub hex: bool,
    /// Print values without their keys.
    pub value_only: bool,
    out: Output,
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Write::flush(&mut self.out)
    }
}

impl Writer {
    pub fn new(hex: bool) -> Self {
        Writer {
            hex,
            value_only: false,
            out: Output::start(),
        }
    }

    /// Prints each key on one line and its value on the next, or only the values.
    pub fn pairs(&mut self, kvs: &[KeyValue]) -> io::Result<()> {
        for kv in kvs {
            if !self.value_only {
                self.bytes_line(&kv.key)?;
            }
            self.bytes_line(&kv.value)?;
        }
        Ok(())
    }

    /// Prints the type of each event on one line, and then its [`Self::pairs`].
    pub fn events(&mut self, events: &[Event]) -> io::Result<()> {
        for event in events {
            writeln!(self.out, "{}", event.r#type().as_str_name())?;
            self.pairs(event.prev_kv.as_slice())?;
            self.pairs(event.kv.as_slice())?;
        }
        Ok(())
    }

    fn bytes_line(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self.hex {
            true => self.out.write_all(&escape::every_byte(bytes))?,
            false => self.out.write_all(bytes)?,
        }
        self.out.write_all(b"\n")
    }

    /// Prints the line `"Name" : value`.
    pub fn field(&mut self, name: &str, value: impl Display) -> io::Result<()> {
        writeln!(self.out, "\"{name}\" : {value}")
    }

    pub fn quoted_field(&mut self, name: &str, value: impl AsRef<[u8]>) -> io::Result<()> {
        self.field(name, go::quoted(value.as_ref()))
    }

    /// The ID of a member or a cluster.
    pub fn id_field(&mut self, name: &str, id: u64) -> io::Result<()> {
        match self.hex {
            true => self.field(name, format_args!("{id:x}")),
            false => self.field(name, id),
        }
    }

    pub fn lease_field(&mut self, name: &str, id: i64) -> io::Result<()> {
        match self.hex {
            true => self.field(name, go::lease(id)),
            false => self.field(name, id),
        }
    }

    pub fn header_fields(&mut self, header: Option<ResponseHeader>) -> io::Result<()> {
        let header = header.unwrap_or_default();
        self.id_field("ClusterID", header.cluster_id)?;
        self.id_field("MemberID", header.member_id)?;
        if header.revision > 0 {
            self.field("Revision", header.revision)?;
        }
        self.field("RaftTerm", header.raft_term)
    }

    /// Prints the fields of each record, with `prefix` before their names.
    pub fn kv_fields(&mut self, prefix: &str, kvs: &[KeyValue]) -> io::Result<()> {
        if kvs.is_empty() {
            return Ok(());
        }
        let [key, create, modify, version, value, lease] = [
            "Key",
            "CreateRevision",
            "ModRevision",
            "Version",
            "Value",
            "Lease",
        ]
        .map(|name| [prefix, name].concat());
        for kv in kvs {
            self.quoted_field(&key, &kv.key)?;
            self.field(&create, kv.create_revision)?;
            self.field(&modify, kv.mod_revision)?;
            self.field(&version, kv.version)?;
            self.quoted_field(&value, &kv.value)?;
            self.lease_field(&lease, kv.lease)?;
        }
        Ok(())
    }

    pub fn event_fields(&mut self, events: &[Event]) -> io::Result<()> {
        for event in events {
            self.field("Type", event.r#type().as_str_name())?;
            self.kv_fields("Prev", event.prev_kv.as_slice())?;
            self.kv_fields("", event.kv.as_slice())?;
        }
        Ok(())
    }
}
