//! Authorizes and reads one page of the keys and folders of a prefix. The caller asks for the next page itself.

use kvorum_model::{KeyRange, RangeRequest};
use kvorum_mvcc::{Entries, EntriesRequest, Entry, Reserve};

use super::reads::{Answered, admit_short, keys_to_read, kv_bytes};
use crate::context::Context;
use crate::errors::RequestError;
use crate::member::MemberApi;
use crate::replica::local::LocalState;

/// A page takes no further record once it has this size.
pub const PAGE_BYTES: usize = 1 << 20;

impl MemberApi {
    /// Like [`MemberApi::read`], for one page. The caller needs the permission to read the whole prefix.
    pub async fn read_entries(
        &self,
        context: &Context,
        request: EntriesRequest,
    ) -> Result<Answered<Entries>, RequestError> {
        let mut keys = RangeRequest {
            range: KeyRange::prefix(&request.prefix),
            limit: request.limit.try_into().unwrap_or(0),
            revision: request.revision,
            ..RangeRequest::default()
        };
        self.prepare_read(context, |_| keys.validate()).await?;
        self.metrics.ranges.add_one();
        let passed = self.may_read(context, &keys.range).await?;

        let state = self.handle.state();
        keys.range = request.range().unwrap_or(keys.range);
        // With a delimiter, each entry is a search of its own.
        let may_be_short = request.delimiter.is_none() && admit_short(keys_to_read(&**state, &keys)).await;
        let read = move |state: &dyn LocalState, _: &Reserve<'_>| state.entries(&request, PAGE_BYTES);
        let page = self
            .reads
            .within_budget(state, may_be_short, None, context.deadline, read, page_bytes)
            .await?;
        self.confirm(context, passed)
            .map_err(RequestError::refused_read)?;
        Ok(page)
    }
}

fn page_bytes(page: &Entries) -> usize {
    let bytes = |entry: &Entry| match entry {
        Entry::Key(kv) => kv_bytes(kv),
        Entry::Folder(prefix) => prefix.len() + size_of::<Entry>(),
    };
    page.entries.iter().map(bytes).sum()
}
