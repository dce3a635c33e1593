//! Reads a range of any size at one revision, in pages that are each retried like any read.

use bytes::Bytes;

use crate::proto::etcd;
use crate::proto::mvcc::KeyValue;
use crate::{Client, Error, ErrorKind, prefix_range};

/// Records of the first page. With the largest values that servers accept by default, they fit into one message.
const FIRST_RECORDS: usize = 256;
/// Later pages aim at this size, judging by the page before.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_RECORDS_MAX: usize = 8192;
/// How often a read begins if compactions discard its revision.
const READS_MAX: usize = 3;

impl Client {
    /// Reads all keys that begin with `prefix`, in key order, linearizably and at one revision. Many keys are read in
    /// pages, each with the time limit of a call. For more keys than fit into memory, use [`Client::export`].
    ///
    /// # Errors
    /// See [`Error`]; [`ErrorKind::Compacted`] if compactions overtook three reads in a row.
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        let (_, records) = self.read_all(&prefix_range(prefix.as_ref())).await?;
        Ok(records)
    }

    /// The newest revision, and the records of a range at that revision.
    pub(crate) async fn read_all(&self, range: &(Bytes, Bytes)) -> Result<(i64, Vec<KeyValue>), Error> {
        for _ in 1..READS_MAX {
            match self.read_pages(range.clone()).await {
                Err(error) if error.kind() == ErrorKind::Compacted => {}
                result => return result,
            }
        }
        self.read_pages(range.clone()).await
    }

    async fn read_pages(&self, (mut key, range_end): (Bytes, Bytes)) -> Result<(i64, Vec<KeyValue>), Error> {
        let (mut revision, mut limit, mut records) = (0, FIRST_RECORDS, Vec::new());
        loop {
            let request = etcd::RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                revision,
                limit: limit as i64,
                ..Default::default()
            };
            let page = match self.range(request).await {
                Err(error) if error.kind() == ErrorKind::TooLarge && limit > 1 => {
                    limit = limit.div_ceil(16);
                    continue;
                }
                page => page?,
            };
            if revision == 0 {
                let header = page.header.filter(|header| header.revision > 0);
                let missing = || Error::Protocol("a range without a revision".to_owned());
                revision = header.ok_or_else(missing)?.revision;
            }
            if !page.more {
                records.extend(page.kvs);
                return Ok((revision, records));
            }
            let Some(last) = page.kvs.last().filter(|last| last.key >= key) else {
                return Err(Error::Protocol("a page without new records".to_owned()));
            };
            key = [&last.key[..], &[0]].concat().into();
            let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            limit = (PAGE_BYTES / (bytes / page.kvs.len()).max(1)).clamp(1, PAGE_RECORDS_MAX);
            records.extend(page.kvs);
        }
    }
}
