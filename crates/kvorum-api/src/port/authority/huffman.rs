//! The part of HPACK's Huffman code (RFC 7541, appendix B) that a valid authority can use.

/// `:authority`. A text has only one encoding.
pub(super) const AUTHORITY: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";

/// The symbols whose codes have 1 to 13 bits. The code is canonical: those of one length are consecutive numbers.
const SYMBOLS: [&[u8]; 13] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// `None` if the text has a symbol with a longer code, or wrong padding.
pub(super) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    // The number of bits of the current symbol, and their distance from the first code of that length.
    let mut length: usize = 0;
    let mut offset: usize = 0;
    for bit in coded
        .iter()
        .flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1))
    {
        offset = 2 * offset + usize::from(bit);
        let symbols: &[u8] = SYMBOLS.get(length)?;
        if let Some(symbol) = symbols.get(offset) {
            text.push(*symbol);
            length = 0;
            offset = 0;
        } else {
            length += 1;
            offset -= symbols.len();
        }
    }
    let padding_max = coded
        .last()
        .map_or(0, |last| last.trailing_ones().min(7) as usize);
    (length <= padding_max).then_some(text)
}
