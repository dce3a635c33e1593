#![allow(clippy::unwrap_used)]

use super::*;

const LIMIT: usize = 16_384;
/// `http://127.0.0.1:2379` in Huffman code.
const CODED_URL: &[u8] = b"\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f";
/// `www.example.com` in Huffman code (RFC 7541, C.4.1).
const CODED_HOST: &[u8] = b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

fn request(block: &[u8]) -> Vec<u8> {
    [frame(HEADERS, END_HEADERS, block), frame(0, 1, b"\x41\x01/")].concat()
}

/// Asserts what the server reads, however the bytes are split. Returns whether the connection is then closed.
fn check(sent: &[u8], expected: &[u8]) -> bool {
    let outcomes = [1, 2, 9, 10, 33, sent.len()].map(|piece| {
        let mut filter = AuthorityFilter::new(LIMIT, LIMIT);
        let mut read = Vec::new();
        for bytes in sent.chunks(piece) {
            read.extend_from_slice(&bytes[..filter.take_in(bytes)]);
            while let Some(more) = filter.read(7) {
                read.extend_from_slice(&more);
            }
        }
        assert_eq!(read, expected, "pieces of {piece}");
        filter.is_broken()
    });
    outcomes == [true; 6]
}

#[test]
fn invalid_authority_is_removed_in_every_encoding() {
    let coded_name = [b"\x40\x88", huffman::AUTHORITY].concat();
    for name in [&b"\x41"[..], b"\x01", b"\x11", b"\x00\x0a:authority", &coded_name] {
        for value in [
            &b"\x08http://a"[..],
            b"\x07a:1,b:2",
            b"\x05a%2Fb",
            b"\x01\xff",
            b"\x00",
            b"\x80",
            CODED_URL,
        ] {
            // After a change of the table's size, a field with a literal name, and one with a long index.
            let before = &b"\x3f\x01\x40\x01k\x01v\x7f\x00\x01v"[..];
            check(
                &request(&[before, name, value, b"\x86"].concat()),
                &request(&[before, b"\x86"].concat()),
            );
        }
    }
    check(&request(b"\x83\x81\x86"), &request(b"\x83\x86"));
}

#[test]
fn frames_keep_their_number_padding_and_priority() {
    let framed = |first: &[u8], second: &[u8]| {
        let payload = [b"\x02\0\0\0\0\x0f", first, b"\0\0"].concat();
        [
            frame(HEADERS, PADDED | PRIORITY, &payload),
            frame(CONTINUATION, END_HEADERS, second),
        ]
        .concat()
    };
    let block = b"\x83\x41\x03a/b\x86\x84";
    for at in 0..=block.len() {
        let (first, second) = b"\x83\x86\x84".split_at(at.min(3));
        check(&framed(&block[..at], &block[at..]), &framed(first, second));
    }
}

#[test]
fn later_requests_refer_to_the_same_fields() {
    let fillers = b"\x44\x01/".repeat(100);
    let blocks: [(&[u8], &[u8]); 8] = [
        (b"\x41\x01a", b"\x41\x01a"),
        // The name comes from the table. The client then has `:path`, the invalid and the valid authority.
        (b"\x7e\x01/\x44\x02/p", b"\x44\x02/p"),
        (b"\xbe\xbf", b"\xbe"),
        (b"\xbe\xc0", b"\xbe\xbf"),
        // A valid value under the name of the removed entry.
        (b"\x0f\x30\x01b", b"\x01\x01b"),
        (&fillers, &fillers),
        (b"\xff\x24\xff\x25", b"\xff\x24"),
        (b"\x0f\x95\x01\x01c", b"\x0f\x94\x01\x01c"),
    ];
    let sent = blocks.map(|(sent, _)| request(sent)).concat();
    assert!(!check(&sent, &blocks.map(|(_, read)| request(read)).concat()));
}

#[test]
fn valid_requests_are_not_copied() {
    let coded = [b"\x41", CODED_HOST].concat();
    let blocks = [
        &b"\x41\x06a:2379"[..],
        b"\xbe",
        &coded,
        &coded,
        b"\x44\x08http://a",
        b"",
    ];
    let sent = blocks.map(request).concat();
    let mut filter = AuthorityFilter::new(LIMIT, LIMIT);
    assert_eq!(filter.take_in(&sent), sent.len());
    assert_eq!(filter.mode, FilterMode::Filtering);
}

#[test]
fn malformed_block_reaches_h2_unless_it_could_be_misread() {
    let begun = frame(HEADERS, 0, b"\x83");
    for malformed in [
        request(b"\x41\x7fhttp://a"),
        request(b"\x41\xff\xff\xff\xff\xff\xff\xff"),
        request(b"\x41\x01/\x41\x01/"),
        request(b"\xff\x3f"),
        frame(HEADERS, END_HEADERS | PADDED, b"\x02\x83"),
        vec![0, 0x40, 1, HEADERS, END_HEADERS, 0, 0, 0, 1],
        [begun.clone(), frame(0, 0, b"")].concat(),
        [begun.clone(), frame(CONTINUATION, 0, b"").repeat(6)].concat(),
    ] {
        assert!(!check(&malformed, &malformed));
        assert!(check(&[request(b"\x41\x01/"), malformed].concat(), &request(b"")));
    }
}

#[test]
fn huffman_code_has_the_symbols_of_authorities() {
    assert_eq!(huffman::decode(huffman::AUTHORITY).unwrap(), b":authority");
    assert_eq!(huffman::decode(&CODED_HOST[1..]).unwrap(), b"www.example.com");
    assert_eq!(huffman::decode(b"\xff\xef").unwrap(), b"~");
    assert_eq!(huffman::decode(b"\xff\xee"), None);
    assert_eq!(huffman::decode(b"\xff"), None);
}
