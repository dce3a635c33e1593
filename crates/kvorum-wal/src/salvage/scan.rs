//! Finds the frames between the last damage of a log and its end.
//!
//! The end is the same as in `recovery`: a bad frame is a torn tail only if nothing proves that it was durable, and a
//! read error never is.

use std::collections::BTreeMap;
use std::path::Path;

use super::SalvageError;
use super::suffix::Suffix;
use crate::WalError;
use crate::disk::{Disk, DiskFile, ListedFile, read_full_at};
use crate::format::{FRAME_HEADER_BYTES, FrameHeader, PAGE_BYTES, SegmentHeader};
use crate::frames::{FrameReader, Slot};
use crate::recovery::{Candidate, First, check_length, check_unused, examine};
use crate::segments::{SegmentFile, segment_number};

pub struct Scanned<F> {
    pub suffix: Suffix<F>,
    /// The segment in which the log ends.
    pub last_segment: u64,
    /// A number higher than that of any segment file.
    pub next_number: u64,
}

pub fn scan<D: Disk>(
    disk: &D,
    dir: &Path,
    files: &[ListedFile],
    identity: &[u8],
) -> Result<Scanned<D::File>, SalvageError> {
    let mut candidates = BTreeMap::new();
    let mut newest_unreadable = 0;
    let mut next_number = 1;
    for file in files {
        let Some(number) = segment_number(&file.name) else {
            continue;
        };
        next_number = next_number.max(number + 1);
        let path = dir.join(&file.name);
        let candidate = match examine(disk, &path, number, identity) {
            Err(error) if error.is_damage() => examine_without_header(disk, &path, number)?,
            result => Some(result?),
        };
        if let Some(candidate) = candidate {
            candidates.insert(number, candidate);
        } else {
            newest_unreadable = newest_unreadable.max(number);
        }
    }

    // An unreadable segment after the last one may have held the newest batches.
    let end_is_lost = || SalvageError::Needed("the damage may hide the newest entries".to_owned());
    let last_segment = last_used(&candidates)?
        .filter(|last| *last > newest_unreadable)
        .ok_or_else(end_is_lost)?;
    let proved_to = check_unused(&candidates, last_segment)?;

    let mut suffix = Suffix::new();
    for (candidate, end) in predecessors(&candidates, last_segment) {
        if read_frames(&mut suffix, candidate, end)? != end {
            suffix.restart();
        }
    }
    let last = &candidates[&last_segment];
    let valid_to = read_frames(&mut suffix, last, last.size)?;

    // `read_frames` skips read errors, so what follows the last valid frame is read again, strictly.
    let mut reader = FrameReader::new(&last.segment, last.size);
    let is_skipped = matches!(reader.slot(valid_to)?, Slot::Valid(_));
    if is_skipped
        || valid_to < proved_to
        || reader.search(valid_to)?.is_some()
        || check_length(last, valid_to, files).is_err()
    {
        return Err(end_is_lost());
    }

    // A durable purge or reset releases the oldest segments. If no valid frame explains their absence, it may have followed the end.
    let oldest = files.iter().filter_map(|file| segment_number(&file.name)).min();
    if let Some(oldest) = oldest.and_then(|number| candidates.get(&number))
        && let First::Valid(_, head) = &oldest.first
        && suffix.needs_entries_before(head.next_index)
    {
        return Err(end_is_lost());
    }
    Ok(Scanned {
        suffix,
        last_segment,
        next_number,
    })
}

/// Takes a segment's generation from its first frame. Returns `None` if that is damaged, too.
fn examine_without_header<D: Disk>(
    disk: &D,
    path: &Path,
    number: u64,
) -> Result<Option<Candidate<D::File>>, WalError> {
    let error = |e| WalError::io("opening", path, &e);
    let file = disk.open(path).map_err(error)?;
    let size = file.size().map_err(error)?;
    let mut frame = [0; FRAME_HEADER_BYTES];
    let header = read_full_at(&file, &mut frame, PAGE_BYTES)
        .ok()
        .and_then(|_| SegmentHeader::of_first_frame(&frame, number, size));
    Ok(header.and_then(|header| Candidate::read(SegmentFile::new(header, path.to_owned(), file), size).ok()))
}

/// The highest-numbered segment in which a frame is valid, or was durable.
fn last_used<F: DiskFile>(candidates: &BTreeMap<u64, Candidate<F>>) -> Result<Option<u64>, WalError> {
    for (number, candidate) in candidates.iter().rev() {
        let mut reader = FrameReader::new(&candidate.segment, candidate.size);
        if matches!(candidate.first, First::Valid(..)) || reader.search(PAGE_BYTES)?.is_some() {
            return Ok(Some(*number));
        }
    }
    Ok(None)
}

/// The segments before `last` as far as valid first frames name them, oldest first, each with its end.
fn predecessors<F>(candidates: &BTreeMap<u64, Candidate<F>>, last: u64) -> Vec<(&Candidate<F>, u64)> {
    let mut chain = Vec::new();
    let mut at = last;
    while let First::Valid(frame, _) = &candidates[&at].first
        && frame.previous < at
        && let Some(previous) = candidates.get(&frame.previous)
    {
        chain.push((previous, frame.durable_to));
        at = frame.previous;
    }
    chain.reverse();
    chain
}

/// Adds the valid frames before `end` to the suffix, which restarts after each gap. Returns where the last of them ends.
fn read_frames<F: DiskFile>(
    suffix: &mut Suffix<F>,
    candidate: &Candidate<F>,
    end: u64,
) -> Result<u64, WalError> {
    let segment = &candidate.segment;
    let end = end.min(candidate.size);
    let mut reader = FrameReader::new(segment, end);
    let mut valid_to = PAGE_BYTES;
    let mut offset = PAGE_BYTES;
    while offset < end {
        match reader.slot(offset) {
            Ok(Slot::Valid(frame)) if belongs_at(&frame.header, offset) => {
                if offset != valid_to {
                    suffix.restart();
                }
                suffix
                    .add(segment, &frame)
                    .map_err(|why| segment.corrupt(offset, why))?;
                offset += frame.header.span();
                valid_to = offset;
            }
            Ok(_) | Err(_) => offset += PAGE_BYTES,
        }
    }
    Ok(valid_to)
}

/// Whether a frame was written at this offset. A value inside a damaged frame may be a copy of an earlier frame.
fn belongs_at(header: &FrameHeader, offset: u64) -> bool {
    offset == PAGE_BYTES || (header.previous == 0 && header.durable_to == offset)
}
