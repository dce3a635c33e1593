//! Compares a folder with the keys of one revision. Only values that differ stay in memory.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use kvorum_client::{Client, KeyValue, prefix_range};
use kvorum_model::limits::WRITE_BYTES_CEILING;

use super::{Listing, Placeholder, cannot_read};
use crate::failure::Failure;
use crate::records::Running;
use crate::text;

pub struct Change {
    pub key: Bytes,
    /// The record that was compared; `None` for a new key.
    pub before: Option<KeyValue>,
    /// The content of the file; `None` to delete the key.
    pub after: Option<Bytes>,
    /// Whether the file matches an ignore rule, and is applied only because git tracks it.
    pub matches_ignore_rule: bool,
}

#[derive(Clone, Copy)]
pub struct PlanOptions {
    /// Whether keys without a file are deleted.
    pub prunes: bool,
    /// Whether text files are [trimmed](text::trimmed).
    pub trims: bool,
}

/// What it takes to make a prefix equal to a folder.
#[derive(Default)]
pub struct Plan {
    /// The revision at which the keys were read.
    pub revision: i64,
    /// The writes, in key order.
    pub changes: Vec<Change>,
    pub unchanged: u64,
    /// The number of keys that stay only because the plan does not prune.
    pub without_file: u64,
    /// The keys that differ from their files, and stay because they have a lease.
    pub leased: Vec<Bytes>,
    /// The keys whose new values are not the real content of their files.
    pub placeholders: Vec<(Bytes, Placeholder)>,
    /// The deleted keys whose files may only not be checked out, because git has failed.
    pub deletions_without_git: Vec<Bytes>,
}

impl Plan {
    pub fn make(client: Client, listing: Listing, prefix: Bytes, options: PlanOptions) -> Running<Plan> {
        Box::pin(compare(client, listing, prefix, options))
    }

    fn add_key_with_file(&mut self, record: KeyValue, content: &[u8]) {
        if record.value == content {
            self.unchanged += 1;
        } else if record.lease != 0 {
            self.leased.push(record.key);
        } else {
            self.replace(record, Some(Bytes::copy_from_slice(content)));
        }
    }

    fn replace(&mut self, record: KeyValue, after: Option<Bytes>) {
        self.changes.push(Change {
            key: record.key.clone(),
            before: Some(record),
            after,
            matches_ignore_rule: false,
        });
    }
}

async fn compare(
    client: Client,
    mut listing: Listing,
    prefix: Bytes,
    options: PlanOptions,
) -> Result<Plan, Failure> {
    let mut plan = Plan::default();
    let mut buffer = Vec::new();
    let mut placeholders = listing.placeholders();

    let mut export = client.export(prefix_range(&prefix), 0, false);
    while let Some(records) = export.next().await? {
        for record in records {
            let path = &record.key[prefix.len()..];
            match listing.files.remove(path) {
                Some(file) => plan.add_key_with_file(record, read(&file, options.trims, &mut buffer)?),
                None if record.lease != 0 || listing.skips(path)? => {}
                None if options.prunes => {
                    if listing.repositories.has_failed_for(path) {
                        plan.deletions_without_git.push(record.key.clone());
                    }
                    plan.replace(record, None);
                }
                None => plan.without_file += 1,
            }
        }
    }
    plan.revision = export.revision();

    // The remaining files have no key yet.
    for (path, file) in listing.files {
        plan.changes.push(Change {
            key: [&prefix[..], &path[..]].concat().into(),
            before: None,
            after: Some(Bytes::copy_from_slice(read(&file, options.trims, &mut buffer)?)),
            matches_ignore_rule: false,
        });
    }
    plan.changes.sort_by(|one, other| one.key.cmp(&other.key));
    for change in &mut plan.changes {
        let Some(content) = &change.after else { continue };
        let path = &change.key[prefix.len()..];
        change.matches_ignore_rule = listing.repositories.tracks_despite_rule(path);
        if let Some(placeholder) = placeholders
            .remove(path)
            .or_else(|| Placeholder::recognize(content))
        {
            plan.placeholders.push((change.key.clone(), placeholder));
        }
    }
    Ok(plan)
}

fn read<'a>(file: &Path, trims: bool, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], Failure> {
    buffer.clear();
    let bytes = File::open(file)
        .and_then(|opened| opened.take(WRITE_BYTES_CEILING as u64).read_to_end(buffer))
        .map_err(|error| cannot_read(file, &error))?;
    if bytes == WRITE_BYTES_CEILING {
        let failure = Failure::usage(format!(
            "cannot apply {}: it is too large for a value",
            file.display()
        ));
        return Err(failure.advise("move it out of the folder, or make git ignore it"));
    }
    Ok(match trims && is_text(buffer) {
        true => text::trimmed(buffer),
        false => buffer.as_slice(),
    })
}

fn is_text(content: &[u8]) -> bool {
    !content.contains(&0) && str::from_utf8(content).is_ok()
}
