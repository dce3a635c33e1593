//! The bodies of messages that are valid in one term of one leader. On the wire they follow the header and the term.

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes};
use kvorum_raft::{Announcement, Index, Token};

use super::{Lane, VERSION, WireError, put_commands, take_commands, take_u64};
use crate::deletions::DiskRoom;

const ANNOUNCEMENT: u8 = 10;
const FORWARD: u8 = 11;
const RECALL: u8 = 12;
const RECALLED: u8 = 13;
const ROOM: u8 = 14;
const ABANDON: u8 = 15;
pub(super) const KINDS: RangeInclusive<u8> = ANNOUNCEMENT..=ABANDON;

/// Names a forward. The numbers of one process ascend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardId {
    /// The boot nonce of the process that forwards.
    pub boot: u64,
    /// Its number for the batch.
    pub number: Token,
}

/// What the leader of a term and another member say to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TermBody {
    /// From the leader to a voter.
    Announcement(Announcement),
    /// As [`PeerBody::Forward`](super::PeerBody::Forward), but appended in this term or not at all.
    Forward {
        /// The batch.
        id: ForwardId,
        /// The commands.
        commands: Vec<Bytes>,
    },
    /// Asks the leader to refuse this forward and all earlier ones of the process, unless they have arrived.
    Recall(ForwardId),
    /// The answer to a recall.
    Recalled {
        /// The last recalled forward.
        up_to: ForwardId,
        /// No recalled forward is ever appended after this index.
        last: Index,
    },
    /// From a voter to the other voters, while one of their disks is tight. It stays valid in later terms.
    Room(DiskRoom),
    /// Tells the leader that nobody waits for the forward with this number any more.
    Abandon(Token),
}

impl TermBody {
    /// A recall travels behind its forwards, so that it spares those that are only slow.
    pub(super) fn lane(&self) -> Lane {
        match self {
            TermBody::Announcement(_) | TermBody::Room(_) | TermBody::Abandon(_) => Lane::Control,
            TermBody::Forward { .. } | TermBody::Recall(_) | TermBody::Recalled { .. } => Lane::Bulk,
        }
    }

    pub(super) fn kind(&self) -> u8 {
        match self {
            TermBody::Announcement(_) => ANNOUNCEMENT,
            TermBody::Forward { .. } => FORWARD,
            TermBody::Recall(_) => RECALL,
            TermBody::Recalled { .. } => RECALLED,
            TermBody::Room(_) => ROOM,
            TermBody::Abandon(_) => ABANDON,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            TermBody::Announcement(announcement) => {
                out.put_u8(announcement.uses_lease.into());
                out.put_u8(announcement.rank);
            }
            TermBody::Forward { id, commands } => {
                id.put(out);
                put_commands(commands, out);
            }
            TermBody::Recall(up_to) => up_to.put(out),
            TermBody::Recalled { up_to, last } => {
                up_to.put(out);
                out.put_u64_le(*last);
            }
            TermBody::Abandon(number) => out.put_u64_le(*number),
            TermBody::Room(room) => {
                out.put_u64_le(room.applied);
                out.put_u64_le(room.free_bytes);
                out.put_u64_le(room.kept_bytes);
                out.put_u64_le(room.key_file_bytes);
            }
        }
    }

    pub(super) fn take(kind: u8, bytes: &mut Bytes) -> Result<TermBody, WireError> {
        Ok(match kind {
            ANNOUNCEMENT => TermBody::Announcement(Announcement {
                uses_lease: take_u8(bytes)? != 0,
                rank: take_u8(bytes)?,
            }),
            FORWARD => TermBody::Forward {
                id: ForwardId::take(bytes)?,
                commands: take_commands(bytes)?,
            },
            RECALL => TermBody::Recall(ForwardId::take(bytes)?),
            RECALLED => TermBody::Recalled {
                up_to: ForwardId::take(bytes)?,
                last: take_u64(bytes)?,
            },
            ABANDON => TermBody::Abandon(take_u64(bytes)?),
            ROOM => TermBody::Room(DiskRoom {
                applied: take_u64(bytes)?,
                free_bytes: take_u64(bytes)?,
                kept_bytes: take_u64(bytes)?,
                key_file_bytes: take_u64(bytes)?,
            }),
            _ => {
                return Err(WireError::Newer {
                    version: VERSION,
                    kind,
                });
            }
        })
    }
}

fn take_u8(bytes: &mut Bytes) -> Result<u8, WireError> {
    bytes.try_get_u8().map_err(|_| WireError::Length)
}

impl ForwardId {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.boot);
        out.put_u64_le(self.number);
    }

    fn take(bytes: &mut Bytes) -> Result<ForwardId, WireError> {
        Ok(ForwardId {
            boot: take_u64(bytes)?,
            number: take_u64(bytes)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{PeerBody, PeerMessage};

    #[test]
    fn every_body_has_its_bytes_and_is_kept_from_older_versions() {
        let id = ForwardId { boot: 5, number: 6 };
        let commands = vec![Bytes::from_static(b"one"), Bytes::new()];
        let announcement = |uses_lease, rank| TermBody::Announcement(Announcement { uses_lease, rank });
        let room = DiskRoom {
            applied: 4,
            free_bytes: 5,
            kept_bytes: 6,
            key_file_bytes: 7,
        };
        /// The body, its kind, and the numbers and the bytes after the term.
        type Row = (TermBody, u8, &'static [u64], &'static [u8]);
        let bodies: [Row; _] = [
            (announcement(true, 2), 10, &[], &[1, 2]),
            (announcement(false, 1), 10, &[], &[0, 1]),
            (
                TermBody::Forward { id, commands },
                11,
                &[5, 6],
                b"\x03\0\0\0one\0\0\0\0",
            ),
            (TermBody::Recall(id), 12, &[5, 6], &[]),
            (TermBody::Recalled { up_to: id, last: 9 }, 13, &[5, 6, 9], &[]),
            (TermBody::Room(room), 14, &[4, 5, 6, 7], &[]),
            (TermBody::Abandon(6), 15, &[6], &[]),
        ];
        for (body, kind, numbers, rest) in bodies {
            let message = PeerMessage {
                from: 1,
                to: 2,
                body: PeerBody::InTerm { term: 3, body },
            };

            let mut expected = vec![1, kind];
            for number in [1, 2, 3].iter().chain(numbers) {
                expected.put_u64_le(*number);
            }
            expected.put_slice(rest);
            let bytes = message.encode();
            assert_eq!(bytes, expected);
            assert_eq!(PeerMessage::decode(bytes.clone()), Ok(message));
            assert_eq!(
                PeerMessage::decode(bytes.slice(..bytes.len() - 1)),
                Err(WireError::Length)
            );
        }
    }
}
