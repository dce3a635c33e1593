//! The bytes of a standby's steps and state, as in `docs/internals/design/standby.md`.

use bytes::{BufMut, Bytes};
use kvorum_model::{Event, EventKind, KeyValue, Secret};
use kvorum_store::StoreError;

use super::{Completion, Contact, Following, Phase, Proof, Provenance, SiteStep, Step};
use crate::auth::api_tokens::{put_token, read_token};
use crate::auth::{put_permissions, read_permissions};
use crate::exchange::{Account, Accounts};
use crate::layout::corrupt;
use crate::records::{Fields, put_bytes, put_count};
use crate::site::codec::Coded;
use crate::site::{Changes, Handover, Order, Position, Site, SiteInfo};
use crate::state::Settings;

const CHANGES: u8 = 1;
const LEASES: u8 = 2;
const COMPACT: u8 = 3;
const ACCOUNTS: u8 = 4;
const CONTACT: u8 = 5;
const TROUBLE: u8 = 6;
const PROOF: u8 = 7;
const STOP: u8 = 8;
const BEGIN: u8 = 9;
const PROMOTE: u8 = 10;
const ORDER: u8 = 11;
const ADOPT: u8 = 12;
const COPY: u8 = 13;
const COMPLETE: u8 = 14;
const STAGE: u8 = 15;
const INSTALL: u8 = 16;
const HANDOVER: u8 = 21;
/// The flags of accounts.
const IS_ENABLED: u8 = 1;
const HAS_TOKENS: u8 = 2;
/// In the order of their numbers.
const PHASES: [Phase; 4] = [
    Phase::Following,
    Phase::Promoting,
    Phase::Promoted,
    Phase::Stopped,
];

/// The content of one entry.
pub(crate) struct Part {
    /// The sequence that the state must have.
    pub after: u64,
    pub is_first: bool,
    pub is_last: bool,
    pub piece: Bytes,
}

impl Part {
    pub const HEADER_BYTES: usize = 9;

    pub fn encode(&self) -> Bytes {
        let flags = u8::from(self.is_first) | u8::from(self.is_last) << 1;
        [&self.after.to_le_bytes()[..], &[flags], &self.piece]
            .concat()
            .into()
    }

    pub fn decode(bytes: &Bytes) -> Result<Part, StoreError> {
        let mut fields = Fields(bytes);
        let (after, flags) = (fields.u64()?, fields.u8()?);
        Ok(Part {
            after,
            is_first: flags & 1 != 0,
            is_last: flags & 2 != 0,
            piece: bytes.slice(Part::HEADER_BYTES..),
        })
    }

    /// Whether this is a whole [`Step::Begin`].
    pub fn begins(&self) -> bool {
        self.is_whole(BEGIN)
    }

    /// Whether this is a whole [`Step::Order`].
    pub fn orders(&self) -> bool {
        self.is_whole(ORDER)
    }

    /// Whether this is a whole [`SiteStep::Install`].
    pub fn installs(&self) -> bool {
        self.is_whole(INSTALL)
    }

    fn is_whole(&self, kind: u8) -> bool {
        self.is_first && self.is_last && self.piece.first() == Some(&kind)
    }
}

impl Step {
    pub(super) fn encode(&self) -> Bytes {
        let out = &mut Vec::new();
        match self {
            Step::Changes { leases, events } => {
                out.push(CHANGES);
                put_list(out, leases, put_lease);
                put_list(out, events, put_event);
            }
            Step::Leases { granted, ended } => {
                out.push(LEASES);
                put_list(out, granted, put_lease);
                put_list(out, ended, |out, id| out.put_i64_le(*id));
            }
            Step::Compact(revision) => {
                out.push(COMPACT);
                out.put_i64_le(*revision);
            }
            Step::Accounts(accounts) => {
                out.push(ACCOUNTS);
                put_accounts(out, accounts);
            }
            Step::Contact { revision, lag_ms } => {
                out.push(CONTACT);
                out.put_i64_le(*revision);
                out.put_u64_le(*lag_ms);
            }
            Step::Trouble(why) => {
                out.push(TROUBLE);
                put_bytes(out, why.as_bytes());
            }
            Step::Proof { revision, hash } => {
                out.push(PROOF);
                out.put_i64_le(*revision);
                out.put_u32_le(*hash);
            }
            Step::Stop(why) => {
                out.push(STOP);
                put_bytes(out, why.as_bytes());
            }
            Step::Begin(attempt) => {
                out.push(BEGIN);
                out.put_u32_le(*attempt);
            }
            Step::Promote(attempt, revision) => {
                out.push(PROMOTE);
                out.put_u32_le(*attempt);
                out.put_i64_le(*revision);
            }
            Step::Order(order) => {
                out.push(ORDER);
                order.put(out);
            }
            Step::Site(step) => step.put(out),
        }
        std::mem::take(out).into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Step, StoreError> {
        let fields = &mut Fields(bytes);
        let step = match fields.u8()? {
            CHANGES => Step::Changes {
                leases: fields.list(read_lease)?,
                events: fields.list(read_event)?,
            },
            LEASES => Step::Leases {
                granted: fields.list(read_lease)?,
                ended: fields.list(Fields::i64)?,
            },
            COMPACT => Step::Compact(fields.i64()?),
            ACCOUNTS => Step::Accounts(read_accounts(fields)?),
            CONTACT => Step::Contact {
                revision: fields.i64()?,
                lag_ms: fields.u64()?,
            },
            TROUBLE => Step::Trouble(fields.text()?),
            PROOF => Step::Proof {
                revision: fields.i64()?,
                hash: fields.u32()?,
            },
            STOP => Step::Stop(fields.text()?),
            BEGIN => Step::Begin(fields.u32()?),
            PROMOTE => Step::Promote(fields.u32()?, fields.i64()?),
            ORDER => Step::Order(Order::read(fields)?),
            kind => Step::Site(SiteStep::read(kind, fields)?),
        };
        fields.end().map(|()| step)
    }
}

impl SiteStep {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            SiteStep::Adopt(card) => {
                out.push(ADOPT);
                card.put(out);
            }
            SiteStep::Copy(changes) => {
                out.push(COPY);
                changes.put(out);
                changes.put_authors(out);
            }
            SiteStep::Complete(completion) => {
                out.push(COMPLETE);
                out.put_u64_le(completion.unix_ms);
                out.put_u64_le(completion.lag_ms);
                completion.position.put(out);
                out.put_i64_le(completion.revision);
                out.put_u64_le(completion.chain);
                out.put_u64_le(completion.keys);
                out.put_i64_le(completion.compacted);
                completion.settings.put(out);
            }
            SiteStep::Handover(handover) => {
                out.push(HANDOVER);
                handover.put(out);
            }
            SiteStep::Stage(number, piece) => {
                out.push(STAGE);
                out.put_u64_le(*number);
                put_bytes(out, piece);
            }
            SiteStep::Install(Provenance { card, unix_ms }) => {
                out.push(INSTALL);
                card.put(out);
                out.put_u64_le(*unix_ms);
            }
        }
    }

    fn read(kind: u8, fields: &mut Fields<'_>) -> Result<SiteStep, StoreError> {
        Ok(match kind {
            ADOPT => SiteStep::Adopt(SiteInfo::read(fields)?),
            COPY => {
                let mut changes = Changes::read(fields)?;
                changes.read_authors(fields)?;
                SiteStep::Copy(changes)
            }
            COMPLETE => SiteStep::Complete(Completion {
                unix_ms: fields.u64()?,
                lag_ms: fields.u64()?,
                position: Position::read(fields)?,
                revision: fields.i64()?,
                chain: fields.u64()?,
                keys: fields.u64()?,
                compacted: fields.i64()?,
                settings: Settings::read(fields)?,
            }),
            HANDOVER => SiteStep::Handover(Handover::read(fields)?),
            STAGE => SiteStep::Stage(fields.u64()?, fields.bytes()?),
            INSTALL => SiteStep::Install(Provenance {
                card: SiteInfo::read(fields)?,
                unix_ms: fields.u64()?,
            }),
            _ => return Err(corrupt("the kind of a standby's step")),
        })
    }
}

impl Following {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        let phase = PHASES.iter().position(|phase| *phase == self.phase);
        out.put_u64_le(self.source);
        out.put_i64_le(self.bump);
        out.push(phase.expect("all are listed") as u8);
        out.put_u32_le(self.attempts);
        out.put_u64_le(self.sequence);
        put_bytes(&mut out, self.why.as_bytes());
        out.put_u64_le(self.contact.time_ms);
        out.put_u64_le(self.contact.term);
        out.put_i64_le(self.contact.revision);
        out.put_u64_le(self.contact.lag_ms);
        put_bytes(&mut out, self.contact.trouble.as_bytes());
        out.put_u64_le(self.proof.time_ms);
        out.put_i64_le(self.proof.revision);
        out.put_u32_le(self.proof.hash);
        self.site.iter().for_each(|site| site.put(&mut out));
        out.into()
    }

    pub(crate) fn decode(record: &[u8]) -> Result<Following, StoreError> {
        let mut fields = Fields(record);
        let unknown = || corrupt("the phase of a standby");
        let following = Following {
            source: fields.u64()?,
            bump: fields.i64()?,
            phase: *PHASES.get(usize::from(fields.u8()?)).ok_or_else(unknown)?,
            attempts: fields.u32()?,
            sequence: fields.u64()?,
            why: fields.text()?,
            contact: Contact {
                time_ms: fields.u64()?,
                term: fields.u64()?,
                revision: fields.i64()?,
                lag_ms: fields.u64()?,
                trouble: fields.text()?,
            },
            proof: Proof {
                time_ms: fields.u64()?,
                revision: fields.i64()?,
                hash: fields.u32()?,
            },
            site: (!fields.0.is_empty())
                .then(|| Site::read(&mut fields))
                .transpose()?,
        };
        fields.end().map(|()| following)
    }
}

pub(crate) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_count(out, items.len());
    items.iter().for_each(|item| put(out, item));
}

pub(crate) fn put_lease(out: &mut Vec<u8>, (id, ttl_s): &(i64, i64)) {
    out.put_i64_le(*id);
    out.put_i64_le(*ttl_s);
}

pub(crate) fn read_lease(fields: &mut Fields<'_>) -> Result<(i64, i64), StoreError> {
    Ok((fields.i64()?, fields.i64()?))
}

pub(crate) fn put_event(out: &mut Vec<u8>, Event { kind, kv, .. }: &Event) {
    out.push(u8::from(*kind == EventKind::Put));
    out.put_i64_le(kv.mod_revision);
    put_bytes(out, &kv.key);
    if *kind == EventKind::Put {
        for number in [kv.create_revision, kv.version, kv.lease] {
            out.put_i64_le(number);
        }
        put_bytes(out, &kv.value);
    }
}

pub(crate) fn read_event(fields: &mut Fields<'_>) -> Result<Event, StoreError> {
    let (is_put, mut kv) = (fields.u8()? != 0, KeyValue::default());
    (kv.mod_revision, kv.key) = (fields.i64()?, fields.bytes()?);
    if is_put {
        (kv.create_revision, kv.version, kv.lease) = (fields.i64()?, fields.i64()?, fields.i64()?);
        kv.value = fields.bytes()?;
    }
    let kind = if is_put { EventKind::Put } else { EventKind::Delete };
    let prev_kv = None;
    Ok(Event { kind, kv, prev_kv })
}

pub(crate) fn put_accounts(out: &mut Vec<u8>, accounts: &Accounts) {
    let has_tokens = !accounts.api_tokens.is_empty();
    out.push((u8::from(accounts.is_enabled) * IS_ENABLED) | (u8::from(has_tokens) * HAS_TOKENS));
    out.put_u64_le(accounts.revision);
    put_list(out, &accounts.users, |out, user| {
        put_bytes(out, user.name.as_bytes());
        put_list(out, user.password.as_slice(), |out, hash| put_bytes(out, &hash.0));
        put_list(out, &user.roles, |out, role| put_bytes(out, role.as_bytes()));
    });
    put_list(out, &accounts.roles, |out, (name, permissions)| {
        put_bytes(out, name.as_bytes());
        put_permissions(out, permissions);
    });
    if has_tokens {
        put_list(out, &accounts.api_tokens, put_token);
    }
}

pub(crate) fn read_accounts(fields: &mut Fields<'_>) -> Result<Accounts, StoreError> {
    let flags = fields.u8()?;
    Ok(Accounts {
        is_enabled: flags & IS_ENABLED != 0,
        revision: fields.u64()?,
        users: fields.list(|fields| {
            let (name, password) = (fields.text()?, fields.list(Fields::bytes)?.pop());
            Ok(Account::new(
                name,
                password.map(Secret),
                fields.list(Fields::text)?,
            ))
        })?,
        roles: fields.list(|fields| Ok((fields.text()?, read_permissions(fields)?)))?,
        api_tokens: match flags & HAS_TOKENS {
            0 => Vec::new(),
            _ => fields.list(read_token)?,
        },
    })
}
