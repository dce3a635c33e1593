//! LZ4 for crates that are not fully optimized. The library's loops are generic, so they get the level of the crate that calls them.

/// The length of `content` as a little-endian `u32`, and `content` as one block.
#[inline(never)]
pub fn compress_with_length(content: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(content)
}

/// The content of a block; `None` if that is malformed, or longer than `bytes_max`.
#[inline(never)]
pub fn decompress(block: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    lz4_flex::block::decompress(block, bytes_max).ok()
}
