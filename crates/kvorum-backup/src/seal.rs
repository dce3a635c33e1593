//! The bytes of an object: compressed, and encrypted or checksummed together with its name.
//!
//! ```text
//! without a key   "kvB" 01 00 | content | xxh3-128 of name, header and content
//! with a key      "kvB" 01 01 | nonce (12) | content, encrypted | tag (16)     AES-256-GCM; name and header are associated data
//! content         length u32 | LZ4 block
//! ```

use std::io::Read;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use bytes::Bytes;
use kvorum_store::lz4;
use xxhash_rust::xxh3::Xxh3;

use crate::Error;

const PLAIN: &[u8; 5] = b"kvB\x01\x00";
const ENCRYPTED: &[u8; 5] = b"kvB\x01\x01";
/// The length of a key file without the white space around it.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 32..=4096;
/// No object has more content: a part, and one frame or entry beyond it.
const CONTENT_BYTES_MAX: usize = 256 << 20;

/// The key that encrypts a backup.
#[derive(Clone)]
pub struct Key {
    secret: [u8; 32],
    /// Tells keys apart, and nothing about them.
    pub(crate) id: String,
}

impl Key {
    /// Derives the key from the content of a file. White space around it and a byte order mark do not count.
    ///
    /// # Errors
    /// The file cannot be read, or has the wrong length.
    pub fn read(path: &Path) -> Result<Key, Error> {
        let refused = |why: String| Error::Refused(format!("the key file {} {why}", path.display()));
        let mut content = Vec::new();
        let read = std::fs::File::open(path).and_then(|file| file.take(1 << 16).read_to_end(&mut content));
        read.map_err(|error| refused(format!("cannot be read: {error}")))?;
        if content.starts_with(b"\xff\xfe") && content.get(3) == Some(&0)
            || content.starts_with(b"\xfe\xff\0")
        {
            return Err(refused("is in UTF-16; save it as UTF-8".to_owned()));
        }
        let text = content
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(&content)
            .trim_ascii();
        match KEY_BYTES.contains(&text.len()) {
            true => Ok(Key::of(text)),
            false => Err(refused(format!(
                "must have {} to {} bytes; make one with `openssl rand -base64 32`",
                KEY_BYTES.start(),
                KEY_BYTES.end()
            ))),
        }
    }

    pub(crate) fn of(text: &[u8]) -> Key {
        let derived = |purpose: &str| -> [u8; 32] {
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, text), purpose.as_bytes());
            tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
        };
        let id = derived("kvorum/backup/id");
        Key {
            secret: derived("kvorum/backup/key"),
            id: id[..8].iter().map(|byte| format!("{byte:02x}")).collect(),
        }
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.secret).expect("the key has 32 bytes"))
    }
}

/// Bytes from the system's generator.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the library aborts if it has no randomness");
    bytes
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 16] {
    let mut hash = Xxh3::new();
    hash.update(name.as_bytes());
    hash.update(bytes);
    hash.digest128().to_le_bytes()
}

pub(crate) fn seal(key: Option<&Key>, name: &str, content: &[u8]) -> Bytes {
    let mut content = lz4::compress_with_length(content);
    let Some(key) = key else {
        let mut sealed = Vec::with_capacity(PLAIN.len() + content.len() + 16);
        sealed.extend_from_slice(PLAIN);
        sealed.extend_from_slice(&content);
        sealed.extend(checksum(name, &sealed));
        return sealed.into();
    };
    let (nonce, associated) = (
        random::<NONCE_LEN>(),
        Aad::from([name.as_bytes(), ENCRYPTED].concat()),
    );
    let tag = key.cipher().seal_in_place_separate_tag(
        Nonce::assume_unique_for_key(nonce),
        associated,
        &mut content,
    );
    let tag = tag.expect("an object is far below the limit of GCM");
    [ENCRYPTED, &nonce[..], &content, tag.as_ref()].concat().into()
}

/// What the header of an object says; `None` if it has none.
pub(crate) fn is_encrypted(sealed: &[u8]) -> Option<bool> {
    (sealed.starts_with(PLAIN) || sealed.starts_with(ENCRYPTED)).then(|| sealed.starts_with(ENCRYPTED))
}

/// `None` unless [`seal`] has made these bytes with this key and name.
pub(crate) fn open(key: Option<&Key>, name: &str, sealed: Bytes) -> Option<Bytes> {
    let mut decrypted;
    let content = match key {
        None => {
            let (rest, stated) = sealed.split_last_chunk()?;
            rest.strip_prefix(PLAIN)
                .filter(|_| checksum(name, rest) == *stated)?
        }
        Some(key) => {
            let (nonce, rest) = sealed.strip_prefix(ENCRYPTED)?.split_first_chunk()?;
            let (nonce, associated) = (
                Nonce::assume_unique_for_key(*nonce),
                [name.as_bytes(), ENCRYPTED].concat(),
            );
            decrypted = rest.to_vec();
            key.cipher()
                .open_in_place(nonce, Aad::from(associated), &mut decrypted)
                .ok()?
        }
    };
    let (length, block) = content.split_first_chunk()?;
    let length = Some(u32::from_le_bytes(*length) as usize).filter(|length| *length <= CONTENT_BYTES_MAX)?;
    // LZ4 expands a block at most 255 times.
    let content = lz4::decompress(block, length.min(block.len().saturating_mul(255)))?;
    (content.len() == length).then(|| content.into())
}
