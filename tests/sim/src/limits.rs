//! The limits of a replica's batches, windows and queues.
//!
//! Wide worlds draw them, because a tiny limit is reached all the time, and a real one only in an overload.

use kvorum_testkit::Random;

/// Each field sets the option of that name in [`kvorum_raft::Options`] or [`kvorum_replica::Options`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub append_bytes_max: usize,
    pub append_entries_max: usize,
    pub window_messages: usize,
    pub window_bytes: usize,
    pub uncommitted_bytes_max: usize,
    pub apply_bytes_max: usize,
    pub promote_lag_bytes: u64,
    pub held_requests_max: usize,
    pub forward_bytes_max: usize,
    pub batch_bytes_max: usize,
    pub log_writes_open_max: u64,
}

impl Limits {
    pub(crate) const USUAL: Limits = Limits {
        append_bytes_max: 4096,
        append_entries_max: usize::MAX,
        window_messages: 8,
        window_bytes: 16 << 10,
        uncommitted_bytes_max: 256 << 10,
        apply_bytes_max: 8192,
        promote_lag_bytes: 8192,
        held_requests_max: 64,
        forward_bytes_max: 4096,
        batch_bytes_max: 4096,
        log_writes_open_max: 2,
    };

    pub(crate) fn draw(random: &mut Random) -> Limits {
        Limits {
            append_bytes_max: *random.pick(&[256, 4096, 4096]),
            append_entries_max: *random.pick(&[1, 3, usize::MAX, usize::MAX]),
            window_messages: *random.pick(&[1, 2, 8, 64]),
            window_bytes: *random.pick(&[4 << 10, 16 << 10, 64 << 10]),
            uncommitted_bytes_max: *random.pick(&[512, 4096, 256 << 10]),
            apply_bytes_max: *random.pick(&[256, 8192]),
            promote_lag_bytes: *random.pick(&[4 << 10, 8 << 10, 1 << 20]),
            held_requests_max: *random.pick(&[2, 8, 64]),
            forward_bytes_max: *random.pick(&[128, 4096]),
            batch_bytes_max: *random.pick(&[128, 1024, 4096]),
            log_writes_open_max: *random.pick(&[1, 2, 2, 8]),
        }
    }

    /// How many entries of this size can be in flight to one follower.
    pub(crate) fn window_entries(&self, entry_bytes: usize) -> u64 {
        let per_append = (self.append_bytes_max / entry_bytes).clamp(1, self.append_entries_max);
        (per_append * self.window_messages).min(self.window_bytes.div_ceil(entry_bytes)) as u64
    }
}
