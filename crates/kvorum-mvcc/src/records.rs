//! Reads and names the records that describe members, leases, sessions and users.

use std::ops::Bound;

use bytes::Bytes;
use kvorum_store::{StoreError, StoreIter, View};

use crate::layout::{META, corrupt};

/// A write to the store.
pub(crate) type Write = (Bytes, Option<Bytes>);

/// Reads fixed-width fields.
pub(crate) struct Fields<'a>(pub &'a [u8]);

impl Fields<'_> {
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], StoreError> {
        let (head, rest) = self
            .0
            .split_first_chunk::<N>()
            .ok_or_else(|| corrupt("a meta record is too short"))?;
        self.0 = rest;
        Ok(*head)
    }
    pub fn u8(&mut self) -> Result<u8, StoreError> {
        Ok(u8::from_le_bytes(self.array()?))
    }
    /// A `u32` length and so many bytes.
    pub fn bytes(&mut self) -> Result<Bytes, StoreError> {
        let length = self.u32()? as usize;
        let (head, rest) = self
            .0
            .split_at_checked(length)
            .ok_or_else(|| corrupt("a meta record is too short"))?;
        self.0 = rest;
        Ok(Bytes::copy_from_slice(head))
    }
    /// The same, as text.
    pub fn text(&mut self) -> Result<String, StoreError> {
        String::from_utf8(self.bytes()?.into()).map_err(|_| corrupt("a name is not UTF-8"))
    }
    pub fn u16(&mut self) -> Result<u16, StoreError> {
        Ok(u16::from_le_bytes(self.array()?))
    }
    pub fn u32(&mut self) -> Result<u32, StoreError> {
        Ok(u32::from_le_bytes(self.array()?))
    }
    pub fn u64(&mut self) -> Result<u64, StoreError> {
        Ok(u64::from_le_bytes(self.array()?))
    }
    pub fn i64(&mut self) -> Result<i64, StoreError> {
        Ok(i64::from_le_bytes(self.array()?))
    }
    /// A `u32` count and so many items, each of at least one byte.
    pub fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        (0..self.u32()?).map(|_| read(self)).collect()
    }
    pub fn u128(&mut self) -> Result<u128, StoreError> {
        Ok(u128::from_le_bytes(self.array()?))
    }
    pub fn end(&self) -> Result<(), StoreError> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(corrupt("a meta record is too long"))
        }
    }
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

pub(crate) fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u32::try_from(count).expect("requests, and with them names and lists, are limited to MiB");
    out.extend_from_slice(&count.to_le_bytes());
}

pub(crate) fn id_key(kind: u8, id: u64) -> Bytes {
    let mut out = vec![META, kind];
    out.extend_from_slice(&id.to_be_bytes());
    out.into()
}

/// All records whose key begins so. The last byte of `prefix` is not 0xff.
pub(crate) fn prefixed<'a>(view: &'a impl View, prefix: &[u8]) -> StoreIter<'a> {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    view.range(
        Bound::Included(Bytes::copy_from_slice(prefix)),
        Bound::Excluded(end.into()),
    )
}
