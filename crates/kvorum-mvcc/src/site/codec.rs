//! The bytes of a site's state, of its orders, and of what sites send each other, as in `docs/internals/design/sites.md`.

use bytes::{BufMut, Bytes};
use kvorum_store::StoreError;

use super::authors::Author;
use super::{
    Call, Changes, Handover, Lineage, Order, Other, Page, Place, Position, Progress, Reign, Relation, Rest,
    Role, Seal, Site, SiteInfo, Wish,
};
use crate::follow::codec::{
    put_accounts, put_event, put_lease, put_list, read_accounts, read_event, read_lease,
};
use crate::layout::corrupt;
use crate::records::{Fields, put_bytes};
use crate::state::Settings;

/// A value with one encoding.
pub(crate) trait Coded: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(fields: &mut Fields<'_>) -> Result<Self, StoreError>;
}

/// Gives a value that travels between sites its public methods.
macro_rules! message {
    ($($name:ident),*) => {$(
        impl $name {
            /// Its bytes between sites.
            pub fn encode(&self) -> Bytes {
                let mut out = Vec::new();
                self.put(&mut out);
                out.into()
            }

            /// `None` if the bytes are malformed.
            pub fn decode(bytes: &[u8]) -> Option<$name> {
                let fields = &mut Fields(bytes);
                $name::read(fields).ok().filter(|_| fields.end().is_ok())
            }
        }
    )*};
}

message!(Call, SiteInfo, Page, Wish);

fn put_option<T>(out: &mut Vec<u8>, value: Option<&T>, put: impl Fn(&mut Vec<u8>, &T)) {
    out.push(u8::from(value.is_some()));
    value.into_iter().for_each(|value| put(out, value));
}

fn read_option<'a, T>(
    fields: &mut Fields<'a>,
    read: impl Fn(&mut Fields<'a>) -> Result<T, StoreError>,
) -> Result<Option<T>, StoreError> {
    (fields.u8()? != 0).then(|| read(fields)).transpose()
}

fn put_urls(out: &mut Vec<u8>, urls: &[String]) {
    put_list(out, urls, |out, url| put_bytes(out, url.as_bytes()));
}

impl Coded for Role {
    fn put(&self, out: &mut Vec<u8>) {
        let (kind, number) = match *self {
            Role::Writer => (0, 0),
            Role::Sealed { successor } => (1, successor),
            Role::Standby => (2, 0),
            Role::Fenced { branch } => (3, branch as u64),
        };
        out.push(kind);
        out.put_u64_le(number);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Role, StoreError> {
        Ok(match (fields.u8()?, fields.u64()?) {
            (0, _) => Role::Writer,
            (1, successor) => Role::Sealed { successor },
            (2, _) => Role::Standby,
            (3, branch) => Role::Fenced {
                branch: branch as i64,
            },
            _ => return Err(corrupt("the role of a site")),
        })
    }
}

impl Coded for Position {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.site);
        out.put_u64_le(self.index);
        out.put_u64_le(self.term);
        out.put_u64_le(self.mark);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Position, StoreError> {
        Ok(Position {
            site: fields.u32()?,
            index: fields.u64()?,
            term: fields.u64()?,
            mark: fields.u64()?,
        })
    }
}

impl Coded for Lineage {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(out, &self.reigns, |out, reign| {
            out.put_u64_le(reign.id);
            out.put_i64_le(reign.branch);
            out.put_u64_le(reign.since_ms);
        });
        put_list(out, &self.authors.0, |out, author| {
            out.put_i64_le(author.first);
            out.put_u64_le(author.id);
        });
    }

    fn read(fields: &mut Fields<'_>) -> Result<Lineage, StoreError> {
        let mut lineage = Lineage::default();
        for _ in 0..fields.u32()? {
            lineage.push(Reign {
                id: fields.u64()?,
                branch: fields.i64()?,
                since_ms: fields.u64()?,
            });
        }
        for _ in 0..fields.u32()? {
            lineage.authors.push(Author {
                first: fields.i64()?,
                id: fields.u64()?,
            });
        }
        Ok(lineage)
    }
}

impl Coded for Other {
    fn put(&self, out: &mut Vec<u8>) {
        let (kind, branch) = match self.relation {
            Relation::Settled => (0, 0),
            Relation::Unknown => (1, 0),
            Relation::Replaced => (2, 0),
            Relation::Rival { branch } => (3, branch),
        };
        out.put_u32_le(self.id);
        put_urls(out, &self.urls);
        out.push(kind);
        out.put_i64_le(branch);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Other, StoreError> {
        Ok(Other {
            id: fields.u32()?,
            urls: fields.list(Fields::text)?,
            relation: match (fields.u8()?, fields.i64()?) {
                (0, _) => Relation::Settled,
                (1, _) => Relation::Unknown,
                (2, _) => Relation::Replaced,
                (3, branch) => Relation::Rival { branch },
                _ => return Err(corrupt("the relation to a site")),
            },
        })
    }
}

impl Coded for Site {
    fn put(&self, out: &mut Vec<u8>) {
        self.role.put(out);
        self.lineage.put(out);
        out.put_u32_le(self.writer);
        put_list(out, &self.others, |out, other| other.put(out));
        out.put_u64_le(self.complete_ms);
        out.put_i64_le(self.floor);
        self.copied.put(out);
        out.put_u64_le(self.staged);
        out.put_u32_le(self.replaced_by);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Site, StoreError> {
        Ok(Site {
            role: Role::read(fields)?,
            lineage: Lineage::read(fields)?,
            writer: fields.u32()?,
            others: fields.list(Other::read)?,
            complete_ms: fields.u64()?,
            floor: fields.i64()?,
            copied: Position::read(fields)?,
            staged: fields.u64()?,
            replaced_by: fields.u32()?,
        })
    }
}

impl Coded for SiteInfo {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.id);
        put_urls(out, &self.urls);
        out.put_i64_le(self.revision);
        out.put_u32_le(self.feature_level);
        self.role.put(out);
        self.lineage.put(out);
        out.put_u32_le(self.writer);
        put_list(out, &self.others, |out, other| other.put(out));
    }

    fn read(fields: &mut Fields<'_>) -> Result<SiteInfo, StoreError> {
        Ok(SiteInfo {
            id: fields.u32()?,
            urls: fields.list(Fields::text)?,
            revision: fields.i64()?,
            feature_level: fields.u32()?,
            role: Role::read(fields)?,
            lineage: Lineage::read(fields)?,
            writer: fields.u32()?,
            others: fields.list(Other::read)?,
        })
    }
}

impl Coded for Seal {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.reign);
        out.put_u64_le(self.successor);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Seal, StoreError> {
        Ok(Seal {
            reign: fields.u64()?,
            successor: fields.u64()?,
        })
    }
}

fn put_tagged(out: &mut Vec<u8>, tag: u8, value: &impl Coded) {
    out.push(tag);
    value.put(out);
}

impl Coded for Call {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Call::Describe => out.push(1),
            Call::Enrol(card) => put_tagged(out, 2, card),
            Call::Rehearse(card) => put_tagged(out, 3, card),
            Call::Seal(seal) => put_tagged(out, 4, seal),
            Call::Unseal(seal) => put_tagged(out, 5, seal),
            Call::Announce(card) => put_tagged(out, 6, card),
        }
    }

    fn read(fields: &mut Fields<'_>) -> Result<Call, StoreError> {
        Ok(match fields.u8()? {
            1 => Call::Describe,
            2 => Call::Enrol(SiteInfo::read(fields)?),
            3 => Call::Rehearse(SiteInfo::read(fields)?),
            4 => Call::Seal(Seal::read(fields)?),
            5 => Call::Unseal(Seal::read(fields)?),
            6 => Call::Announce(SiteInfo::read(fields)?),
            _ => return Err(corrupt("the kind of a site's call")),
        })
    }
}

impl Coded for Order {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Order::Attach => out.push(1),
            Order::Enrol(card) => put_tagged(out, 2, card),
            Order::Seal { seal, unix_ms } => {
                put_tagged(out, 3, seal);
                out.put_u64_le(*unix_ms);
            }
            Order::Unseal(seal) => put_tagged(out, 4, seal),
            Order::Announce { card, unix_ms } => {
                put_tagged(out, 5, card);
                out.put_u64_le(*unix_ms);
            }
            Order::Note(card) => put_tagged(out, 6, card),
            Order::Force {
                attempt,
                unix_ms,
                is_detached,
            } => {
                out.push(7);
                out.put_u32_le(*attempt);
                out.put_u64_le(*unix_ms);
                out.push(u8::from(*is_detached));
            }
            Order::Yield { rival, unix_ms } => {
                put_tagged(out, 8, rival);
                out.put_u64_le(*unix_ms);
            }
            Order::Rejoin(card) => put_tagged(out, 9, card),
            Order::Forget(id) => {
                out.push(10);
                out.put_u32_le(*id);
            }
        }
    }

    fn read(fields: &mut Fields<'_>) -> Result<Order, StoreError> {
        Ok(match fields.u8()? {
            1 => Order::Attach,
            2 => Order::Enrol(SiteInfo::read(fields)?),
            3 => Order::Seal {
                seal: Seal::read(fields)?,
                unix_ms: fields.u64()?,
            },
            4 => Order::Unseal(Seal::read(fields)?),
            5 => Order::Announce {
                card: SiteInfo::read(fields)?,
                unix_ms: fields.u64()?,
            },
            6 => Order::Note(SiteInfo::read(fields)?),
            7 => Order::Force {
                attempt: fields.u32()?,
                unix_ms: fields.u64()?,
                is_detached: fields.u8()? != 0,
            },
            8 => Order::Yield {
                rival: SiteInfo::read(fields)?,
                unix_ms: fields.u64()?,
            },
            9 => Order::Rejoin(SiteInfo::read(fields)?),
            10 => Order::Forget(fields.u32()?),
            _ => return Err(corrupt("the kind of a site's order")),
        })
    }
}

impl Coded for Wish {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_i64_le(self.revision);
        self.copied.put(out);
        out.put_u64_le(self.auth_revision);
        out.push(u8::from(self.is_auth_enabled));
        put_option(out, self.leases.as_ref(), |out, hash| out.put_u64_le(*hash));
        // Without it, the bytes are those of feature level 7.
        self.handover_from.iter().for_each(|place| place.put(out));
    }

    fn read(fields: &mut Fields<'_>) -> Result<Wish, StoreError> {
        Ok(Wish {
            revision: fields.i64()?,
            copied: Position::read(fields)?,
            auth_revision: fields.u64()?,
            is_auth_enabled: fields.u8()? != 0,
            leases: read_option(fields, Fields::u64)?,
            handover_from: (!fields.0.is_empty()).then(|| Place::read(fields)).transpose()?,
        })
    }
}

impl Coded for Changes {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(out, &self.leases, put_lease);
        put_list(out, &self.events, put_event);
        put_list(out, &self.times, |out, (revision, unix_ms)| {
            out.put_i64_le(*revision);
            out.put_u64_le(*unix_ms);
        });
        out.put_u64_le(self.chain);
        self.position.put(out);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Changes, StoreError> {
        Ok(Changes {
            leases: fields.list(read_lease)?,
            events: fields.list(read_event)?,
            times: fields.list(|fields| Ok((fields.i64()?, fields.u64()?)))?,
            chain: fields.u64()?,
            position: Position::read(fields)?,
            authors: Vec::new(),
        })
    }
}

/// The authors end the page or step that has the changes. Without any, the bytes are those of feature level 7.
impl Changes {
    pub(crate) fn put_authors(&self, out: &mut Vec<u8>) {
        if !self.authors.is_empty() {
            put_list(out, &self.authors, |out, (revision, author)| {
                out.put_i64_le(*revision);
                put_bytes(out, author.name().as_bytes());
            });
        }
    }

    pub(crate) fn read_authors(&mut self, fields: &mut Fields<'_>) -> Result<(), StoreError> {
        if !fields.0.is_empty() {
            self.authors =
                fields.list(|fields| Ok((fields.i64()?, crate::Author::from_name(fields.text()?))))?;
        }
        Ok(())
    }
}

impl Coded for Settings {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.key_bytes_max);
        out.put_u64_le(self.history_ms);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Settings, StoreError> {
        Ok(Settings {
            key_bytes_max: fields.u64()?,
            history_ms: fields.u64()?,
        })
    }
}

impl Coded for Rest {
    fn put(&self, out: &mut Vec<u8>) {
        put_option(out, self.leases.as_ref(), |out, all| {
            put_list(out, all, put_lease)
        });
        out.put_i64_le(self.compacted);
        out.put_u64_le(self.keys);
        self.settings.put(out);
    }

    fn read(fields: &mut Fields<'_>) -> Result<Rest, StoreError> {
        Ok(Rest {
            leases: read_option(fields, |fields| fields.list(read_lease))?,
            compacted: fields.i64()?,
            keys: fields.u64()?,
            settings: Settings::read(fields)?,
        })
    }
}

impl Coded for Page {
    fn put(&self, out: &mut Vec<u8>) {
        self.card.put(out);
        match &self.progress {
            Progress::None => out.push(0),
            Progress::Gap => out.push(1),
            Progress::Changes(changes) => put_tagged(out, 2, changes),
            Progress::Handover(handover) => put_tagged(out, 3, handover),
        }
        put_option(out, self.accounts.as_ref(), put_accounts);
        put_option(out, self.rest.as_ref(), |out, rest| rest.put(out));
        if let Progress::Changes(changes) = &self.progress {
            changes.put_authors(out);
        }
    }

    fn read(fields: &mut Fields<'_>) -> Result<Page, StoreError> {
        let mut page = Page {
            card: SiteInfo::read(fields)?,
            progress: match fields.u8()? {
                0 => Progress::None,
                1 => Progress::Gap,
                2 => Progress::Changes(Changes::read(fields)?),
                3 => Progress::Handover(Handover::read(fields)?),
                _ => return Err(corrupt("the kind of a page")),
            },
            accounts: read_option(fields, read_accounts)?,
            rest: read_option(fields, Rest::read)?,
        };
        if let Progress::Changes(changes) = &mut page.progress {
            changes.read_authors(fields)?;
        }
        Ok(page)
    }
}
