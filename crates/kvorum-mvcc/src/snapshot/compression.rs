//! The compressed form of a frame. It exists only on the wire, so no hash and no file depends on it.
//!
//! ```text
//! "kvZ" | u32 length of the frame | the frame as one LZ4 block
//! ```

use bytes::Bytes;
use lz4_flex::block::{compress_into, decompress, get_maximum_output_size};

use super::{FRAME_BYTES_MAX, SnapshotError};

const MAGIC: &[u8; 3] = b"kvZ";
/// A sender sees progress only when the buffers of its connection drain. If they stood for gigabytes, a receiver with a slow disk
/// would seem stalled, and its leader would stop keeping the log for it.
const RATIO_MAX: usize = 8;
/// After a frame that has not shrunk, so many of its size are not tried. Encrypted values usually lie side by side.
const UNTRIED_FRAMES: usize = 7;

/// Compresses the frames of one transfer, which together shrink by at most [`RATIO_MAX`].
#[derive(Debug, Default)]
pub struct Compressor {
    /// The bytes of recent frames beyond that ratio. A frame that travels as it is makes up for them.
    excess_bytes: usize,
    /// What may still travel without an attempt.
    untried_bytes: usize,
}

impl Compressor {
    /// What to send for the next frame.
    pub fn pack(&mut self, frame: Bytes) -> Bytes {
        let frame_bytes = frame.len();
        let sent = match self.excess_bytes < (RATIO_MAX - 1) * frame_bytes {
            true => self.compress_if_promising(frame),
            false => frame,
        };
        self.excess_bytes = (self.excess_bytes + frame_bytes).saturating_sub(RATIO_MAX * sent.len());
        sent
    }

    fn compress_if_promising(&mut self, frame: Bytes) -> Bytes {
        let frame_bytes = frame.len();
        if let Some(left) = self.untried_bytes.checked_sub(frame_bytes) {
            self.untried_bytes = left;
            return frame;
        }
        let sent = compress_frame(frame);
        // Keys and headers shrink a little even among random values.
        let has_shrunk = sent.len() < frame_bytes - frame_bytes / 16;
        self.untried_bytes = if has_shrunk {
            0
        } else {
            UNTRIED_FRAMES * frame_bytes
        };
        sent
    }
}

/// The compressed form of `frame`, or `frame` itself if that is not larger.
fn compress_frame(frame: Bytes) -> Bytes {
    let length = u32::try_from(frame.len()).expect("a frame is far below 4 GiB");
    let mut out = [&MAGIC[..], &length.to_le_bytes()].concat();
    let start = out.len();
    out.resize(start + get_maximum_output_size(frame.len()), 0);
    let block_bytes = compress_into(&frame, &mut out[start..]).expect("there is room for the largest block");
    out.truncate(start + block_bytes);
    if out.len() < frame.len() {
        out.into()
    } else {
        frame
    }
}

/// Reverses [`Compressor::pack`], and allocates at most [`FRAME_BYTES_MAX`] for that. The frame's own checksum is not verified here.
pub fn decompress_frame(received: Bytes) -> Result<Bytes, SnapshotError> {
    let Some(compressed) = received.strip_prefix(MAGIC) else {
        return Ok(received);
    };
    let malformed = || SnapshotError::Damaged("a frame cannot be decompressed");
    let (length, block) = compressed.split_first_chunk().ok_or_else(malformed)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(SnapshotError::Damaged("a frame is too long"));
    }
    let frame = decompress(block, length)
        .ok()
        .filter(|frame| frame.len() == length);
    frame.map(Bytes::from).ok_or_else(malformed)
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::Random;

    use super::*;

    fn frame(body: impl Iterator<Item = u8>) -> Bytes {
        b"kvSC".iter().copied().chain(body).collect()
    }

    #[test]
    fn a_frame_is_compressed_only_if_it_shrinks() {
        let mut random = Random::new(1);
        let noise = frame((0..5000).map(|_| random.next() as u8));
        assert_eq!(compress_frame(noise.clone()), noise);
        assert_eq!(decompress_frame(noise.clone()), Ok(noise));

        let text = frame(b"apiVersion: v1".iter().copied().cycle().take(5000));
        let compressed = compress_frame(text.clone());
        assert!(compressed.len() < 100);
        assert_eq!(decompress_frame(compressed), Ok(text));
    }

    #[test]
    fn compression_pauses_after_noise_and_resumes() {
        let (mut random, mut compressor) = (Random::new(1), Compressor::default());
        compressor.pack(frame((0..5000).map(|_| random.next() as u8)));
        let text = frame(b"apiVersion: v1".iter().copied().cycle().take(5000));
        let raw = (0..100).take_while(|_| compressor.pack(text.clone()) == text);
        assert_eq!(raw.count(), UNTRIED_FRAMES);
    }

    #[test]
    fn a_transfer_of_zeros_shrinks_only_by_the_largest_ratio() {
        let (zeros, mut compressor) = (frame(std::iter::repeat_n(0, 9996)), Compressor::default());
        let wire_bytes: usize = (0..800).map(|_| compressor.pack(zeros.clone()).len()).sum();
        assert_eq!(
            ((800 * zeros.len()) as f64 / wire_bytes as f64).round(),
            RATIO_MAX as f64
        );
    }

    #[test]
    fn a_frame_with_a_wrong_length_or_a_cut_block_is_refused() {
        let compressed = compress_frame(frame(std::iter::repeat_n(7, 996)));
        let with_length = |length: usize| {
            let changed = [&MAGIC[..], &(length as u32).to_le_bytes(), &compressed[7..]];
            decompress_frame(changed.concat().into())
        };
        let malformed = Err(SnapshotError::Damaged("a frame cannot be decompressed"));
        assert!(with_length(1000).is_ok());
        for length in [0, 999, 1001, FRAME_BYTES_MAX] {
            assert_eq!(with_length(length), malformed);
        }
        let too_long = Err(SnapshotError::Damaged("a frame is too long"));
        assert_eq!(with_length(FRAME_BYTES_MAX + 1), too_long);
        for end in MAGIC.len()..compressed.len() {
            assert_eq!(decompress_frame(compressed.slice(..end)), malformed);
        }
    }
}
