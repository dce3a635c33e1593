//! Keys that sign tokens: the forms of files that are read, and what is said of the others.

#![allow(clippy::disallowed_methods, reason = "tests use files")]

use std::fs;

use kvorum_tls::keys::{KeyKind, private_key, public_key};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};

#[test]
fn keys_are_read_as_people_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    let pair = KeyPair::generate().unwrap();
    let certificate = CertificateParams::default().self_signed(&pair).unwrap();
    let (public, private) = (pair.public_key_pem(), pair.serialize_pem());
    let with_mark = |pem: &str| [b"\xef\xbb\xbf", pem.as_bytes()].concat();
    let as_utf16 = |pem: &str| {
        let units = pem.encode_utf16().flat_map(u16::to_le_bytes);
        [0xff, 0xfe].into_iter().chain(units).collect::<Vec<u8>>()
    };
    let expected = {
        fs::write(&path, &private).unwrap();
        private_key("k", &path).unwrap().1
    };
    assert_eq!((expected.kind, expected.bytes.len()), (KeyKind::P384, 97));
    for form in [
        public.clone().into_bytes(),
        public.replace('\n', "\r\n").into_bytes(),
        public.replace('\n', "\r").into_bytes(),
        with_mark(&public),
        as_utf16(&public),
        format!("of alice\n{private}{public}").into_bytes(),
        pair.subject_public_key_info(),
        certificate.pem().into_bytes(),
        certificate.der().to_vec(),
    ] {
        fs::write(&path, &form).unwrap();
        assert_eq!(
            public_key("k", &path),
            Ok(expected.clone()),
            "{}",
            form.escape_ascii()
        );
    }
    for form in [
        private.replace('\n', "\r\n").into_bytes(),
        with_mark(&private),
        as_utf16(&private),
        pair.serialize_der(),
    ] {
        fs::write(&path, &form).unwrap();
        assert_eq!(private_key("k", &path).unwrap().1, expected);
    }
}

/// Keys whose signatures could never be verified are refused at the start, not token by token.
#[test]
fn unusable_keys_are_refused_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    let check = |bytes: &[u8], expected: &str| {
        fs::write(&path, bytes).unwrap();
        let why = public_key("k", &path).unwrap_err();
        assert!(
            why.starts_with(&format!("k {}: ", path.display())) && why.contains(expected),
            "{why}"
        );
    };
    let rsa = |bytes: u16| {
        let integer = [
            &[2, 0x82],
            &(bytes + 1).to_be_bytes()[..],
            &[0],
            &vec![0xc1; bytes.into()],
        ]
        .concat();
        let numbers = [&integer[..], &[2, 3, 1, 0, 1]].concat();
        let length = u16::try_from(numbers.len()).unwrap().to_be_bytes();
        [&[0x30, 0x82], &length[..], &numbers].concat()
    };
    check(
        &rsa(128),
        "has an RSA key with 1024 bits; it must have 2048 to 8192",
    );
    fs::write(&path, rsa(256)).unwrap();
    assert_eq!(public_key("k", &path).unwrap().kind, KeyKind::Rsa);

    let pair = KeyPair::generate().unwrap();
    let mut info = pair.subject_public_key_info();
    check(&pair.serialize_der(), "has no public key");
    check(&info[..info.len() - 1], "has no public key");
    let curve = info.windows(3).position(|part| part == [4, 0, 0x22]).unwrap();
    info[curve + 2] += 1;
    check(&info, "of another kind than RSA, P-256, P-384 and Ed25519");
    check(b"", "is empty");
    check(b"alice", "has no public key (`-----BEGIN PUBLIC KEY-----`)");
}
