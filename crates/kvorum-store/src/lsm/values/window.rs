//! Reads neighbouring records of a value file with one system call.
//!
//! A flush writes its values in key order, so a range often needs them one after the other. The window is never larger than
//! the run of neighbours that came before it. So a range whose values are scattered reads at most twice as many bytes.

const WINDOW_BYTES_MAX: usize = 32 << 10;

/// The bytes behind the record that a range has read last. They stay right, because a value file is written only once.
#[derive(Default)]
pub(super) struct Window {
    /// The ID of that record's file, and the offset of its end.
    next: (u64, u64),
    /// The size of the neighbouring records that end there.
    run_bytes: usize,
    buffer: Vec<u8>,
    /// The part of `buffer` that begins at `next`.
    unread: std::ops::Range<usize>,
}

impl Window {
    /// Fills a prefix of `record`, which begins at `offset` of that file, and returns its length. `read` does the same with the file itself.
    pub(super) fn read(
        &mut self,
        file_id: u64,
        offset: u64,
        record: &mut [u8],
        read: impl FnOnce(&mut [u8]) -> usize,
    ) -> usize {
        if self.next != (file_id, offset) {
            (self.run_bytes, self.unread) = (0, 0..0);
        }
        let window_bytes = self.run_bytes.min(WINDOW_BYTES_MAX);
        self.next = (file_id, offset + record.len() as u64);
        self.run_bytes = self.run_bytes.saturating_add(record.len());
        if self.unread.len() < record.len() {
            self.unread = 0..0;
            // The window costs a second copy, which only pays if it saves several calls.
            if window_bytes < 4 * record.len() {
                return read(record);
            }
            self.buffer.resize(window_bytes, 0);
            self.unread = 0..read(&mut self.buffer);
        }
        let bytes = self.unread.len().min(record.len());
        record[..bytes].copy_from_slice(&self.buffer[self.unread.start..][..bytes]);
        self.unread.start += bytes;
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD_BYTES: usize = 1000;

    fn byte_at(file_id: u64, offset: usize) -> u8 {
        (offset % 251 + file_id as usize) as u8
    }

    /// Reads the records with these file IDs and positions, while a call gets at most `cached_bytes`. Returns the calls and their bytes.
    fn read(records: impl Iterator<Item = (u64, usize)>, cached_bytes: usize) -> (usize, usize) {
        let (mut window, mut calls, mut read_bytes) = (Window::default(), 0, 0);
        for (file_id, position) in records {
            let (offset, mut record) = (position * RECORD_BYTES, [0; RECORD_BYTES]);
            let filled = window.read(file_id, offset as u64, &mut record, |into| {
                let bytes = into.len().min(cached_bytes);
                (0..bytes).for_each(|index| into[index] = byte_at(file_id, offset + index));
                (calls, read_bytes) = (calls + 1, read_bytes + bytes);
                bytes
            });
            assert_eq!(filled, RECORD_BYTES.min(cached_bytes));
            assert!((0..filled).all(|index| record[index] == byte_at(file_id, offset + index)));
        }
        (calls, read_bytes)
    }

    #[test]
    fn neighbours_share_their_calls() {
        let (calls, _) = read((0..1000).map(|position| (1, position)), usize::MAX);
        assert!(calls < 50, "{calls}");
    }

    #[test]
    fn short_runs_read_at_most_twice_their_bytes() {
        for run in 1..70 {
            let with_gaps = (0..300).map(|index| (1, index + index / run));
            let in_two_files = (0..300).map(|index| ((index / run % 2) as u64, index));
            for (_, bytes) in [read(with_gaps, usize::MAX), read(in_two_files, usize::MAX)] {
                assert!(bytes <= 2 * 300 * RECORD_BYTES, "{bytes} in runs of {run}");
            }
        }
    }

    #[test]
    fn a_record_that_is_partly_cached_is_filled_as_far_as_that() {
        for cached_bytes in [0, 1, 999, 1000, 2500] {
            read((0..100).map(|position| (1, position)), cached_bytes);
        }
    }
}
