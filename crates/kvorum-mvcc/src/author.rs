//! The author of a revision: the user who wrote it, or the expiry of a lease.
//!
//! Each version of the revision stores the author in its own record. So the author stays exactly as long as the version, and
//! needs no code in compactions, snapshots or backups. The record has the name itself, because the user may be deleted later.
//!
//! ```text
//! u16 length | the user's name        the length 0 stands for the expiry of a lease
//! ```

use kvorum_model::{Caller, Command, limits};
use kvorum_store::StoreError;

use crate::layout::corrupt;

const LENGTH_BYTES: usize = 2;

/// The cause of a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Author {
    /// A request of this user.
    User(String),
    /// The leader deleted the keys of an expired lease.
    LeaseExpiry,
}

impl Author {
    /// No user has the empty name, so all encodings use it for the expiry of a lease.
    pub(crate) fn from_name(name: String) -> Author {
        match name.is_empty() {
            true => Author::LeaseExpiry,
            false => Author::User(name),
        }
    }

    /// The inverse of [`Author::from_name`].
    pub(crate) fn name(&self) -> &str {
        match self {
            Author::User(name) => name,
            Author::LeaseExpiry => "",
        }
    }
}

/// An author as a record stores it; empty if there is none. The applier reuses one field, so a write allocates nothing for it.
#[derive(Debug, Default)]
pub(crate) struct AuthorField(Vec<u8>);

impl AuthorField {
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn set(&mut self, author: Option<&Author>) {
        match author {
            Some(author) => self.set_name(author.name()),
            None => self.clear(),
        }
    }

    /// Sets the author of a command that has passed the permission check.
    pub fn set_for(&mut self, command: &Command, caller: Option<&Caller>) {
        match (command, caller) {
            (Command::LeaseRevoke { expiry: Some(_), .. }, _) => self.set(Some(&Author::LeaseExpiry)),
            (_, Some(caller))
                if !caller.user.is_empty() && caller.auth_revision != Caller::INTERNAL_REVISION =>
            {
                self.set_name(&caller.user);
            }
            _ => self.clear(),
        }
    }

    fn set_name(&mut self, name: &str) {
        self.clear();
        // Only a user that came from etcd can have a longer name. A shortened name might be that of another user.
        if name.len() <= limits::NAME_BYTES_MAX {
            self.0.extend_from_slice(&(name.len() as u16).to_le_bytes());
            self.0.extend_from_slice(name.as_bytes());
        }
    }

    /// The end of the field that begins at `start`. `record` may be cut off within the name.
    pub fn end(record: &[u8], start: usize) -> Result<usize, StoreError> {
        match record.get(start..) {
            Some(&[low, high, ..]) => Ok(start + LENGTH_BYTES + usize::from(u16::from_le_bytes([low, high]))),
            _ => Err(corrupt("a version's author has no length")),
        }
    }

    /// Reads a whole field.
    pub fn decode(field: &[u8]) -> Result<Option<Author>, StoreError> {
        let Some(name) = field.get(LENGTH_BYTES..) else {
            return Ok(None);
        };
        let name = std::str::from_utf8(name).map_err(|_| corrupt("a version's author is not UTF-8"))?;
        Ok(Some(Author::from_name(name.to_owned())))
    }
}
