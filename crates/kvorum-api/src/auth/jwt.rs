//! JSON Web Tokens (RFC 7519) with etcd's claims. Members do not store tokens: every member with the key accepts every
//! valid token, even after a restart.
//!
//! ```text
//! header     {"alg":"RS256","typ":"JWT"}
//! claims     {"exp":1767225600,"revision":7,"username":"alice"}
//! signature  of header and claims; the three parts are encoded in base64url and separated by dots
//! ```
//!
//! `revision` is the auth revision at the time of the login. If users or roles have changed since then,
//! [`kvorum_mvcc::AuthState`] decides what the token still permits.
//!
//! Invariants: the signature algorithm is taken from the options, never from the token. Claims are read only after the
//! signature is verified.

use std::collections::HashMap;
use std::fmt;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kvorum_model::Caller;
use kvorum_tls::keys::{self, KeyKind, PublicKey};
use rustls::SignatureScheme;
use rustls::sign::Signer;
use serde::Deserialize;
use serde::de::IgnoredAny;

use kvorum_options::{JwtOptions, SignMethod};

/// Maximum number of cached tokens. The cache saves a signature check per request. That check takes 0.04 ms (RSA) to
/// 1.5 ms (P-384), longer than most requests.
const VERIFIED_MAX: usize = 16_384;
/// Prefix of error messages about the public key file.
const PUBLIC_KEY: &str = "auth-token: pub-key";
/// Prefix of error messages about the private key or secret file.
const PRIVATE_KEY: &str = "auth-token: priv-key";

/// Issues and verifies JSON Web Tokens.
pub struct Jwt {
    method: SignMethod,
    ttl: Duration,
    key: Key,
    verified: Mutex<HashMap<String, Claims>>,
}

/// The debug output omits keys and tokens, because they are secret.
impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt")
            .field("method", &self.method)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

enum Key {
    Secret(hmac::Key),
    Pair {
        public: UnparsedPublicKey<Vec<u8>>,
        /// `None` if this member has no private key.
        signer: Option<Box<dyn Signer>>,
    },
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    /// Names of extensions that a verifier must support (RFC 7515, section 4.1.11). kvorum supports none, so it rejects
    /// tokens with this field.
    #[serde(default)]
    crit: Option<IgnoredAny>,
}

/// The claims of a token. `exp` and `nbf` are Unix times in seconds; 0 means unset, as in etcd's JWT library.
#[derive(Clone, Deserialize)]
struct Claims {
    username: String,
    /// A float, because other issuers may encode the revision as `7.0`.
    revision: f64,
    #[serde(default)]
    exp: f64,
    #[serde(default)]
    nbf: f64,
}

impl Jwt {
    /// Loads the signing and verification keys from the files named in `options`.
    ///
    /// # Errors
    /// The options or key files are invalid. The one-line message names the cause and the remedy.
    pub fn open(options: &JwtOptions) -> Result<Self, String> {
        options.validate().map_err(|error| error.0)?;
        Ok(Jwt {
            method: options.sign_method,
            ttl: options.ttl,
            key: Key::open(options)?,
            verified: Mutex::default(),
        })
    }

    /// Whether this member has the key to issue tokens.
    pub fn issues(&self) -> bool {
        !matches!(self.key, Key::Pair { signer: None, .. })
    }

    /// Issues a token for a user. Signing takes milliseconds with an RSA or P-384 key.
    ///
    /// # Errors
    /// There is no private key, or the system's random number generator failed.
    pub fn issue(&self, user: &str, auth_revision: u64) -> Result<String, String> {
        self.issue_at(user, auth_revision, since_1970())
    }

    fn issue_at(&self, user: &str, auth_revision: u64, now: Duration) -> Result<String, String> {
        let end = now.saturating_add(self.ttl).as_secs();
        let header = serde_json::json!({ "alg": self.method.name(), "typ": "JWT" });
        let claims = serde_json::json!({ "exp": end, "revision": auth_revision, "username": user });
        let [header, claims] = [header, claims].map(|part| BASE64.encode(part.to_string()));
        let text = format!("{header}.{claims}");
        let signature = self.key.sign(self.method, text.as_bytes())?;
        Ok(format!("{text}.{}", BASE64.encode(signature)))
    }

    /// Validates a token. Returns its user and the auth revision at the time of the login.
    ///
    /// # Errors
    /// The token is malformed, expired or not valid yet, has a wrong algorithm or signature, or has a `crit` header.
    pub(crate) fn caller(&self, token: &str) -> Result<Caller, &'static str> {
        self.caller_at(token, since_1970())
    }

    fn caller_at(&self, token: &str, now: Duration) -> Result<Caller, &'static str> {
        let claims = self.claims(token)?;
        let now = now.as_secs_f64();
        if claims.exp != 0.0 && now >= claims.exp.trunc() {
            return Err("it expired");
        }
        if now < claims.nbf.trunc() {
            return Err("the token is not valid yet");
        }
        Ok(Caller {
            user: claims.username,
            auth_revision: claims.revision as u64,
        })
    }

    /// The claims of a token, if its signature is valid.
    fn claims(&self, token: &str) -> Result<Claims, &'static str> {
        let verified = || self.verified.lock().expect("no holder of the lock panics");
        if let Some(claims) = verified().get(token) {
            return Ok(claims.clone());
        }
        let claims = self.verify(token)?;
        let mut verified = verified();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(token.to_owned(), claims.clone());
        Ok(claims)
    }

    fn verify(&self, token: &str) -> Result<Claims, &'static str> {
        const MALFORMED: &str = "the token is not a JSON Web Token";
        let decoded = |part: &str| BASE64.decode(part).map_err(|_| MALFORMED);
        let (text, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = text.split_once('.').ok_or(MALFORMED)?;
        let header: Header = serde_json::from_slice(&decoded(header)?).map_err(|_| MALFORMED)?;
        if header.alg != self.method.name() {
            return Err("the token's `alg` header does not match the configured sign-method");
        }
        if header.crit.is_some() {
            return Err("the token requires critical extensions (`crit`), which are not supported");
        }
        if !self.key.verifies(text.as_bytes(), &decoded(signature)?) {
            return Err("the token's signature is invalid");
        }
        serde_json::from_slice(&decoded(claims)?).map_err(
            |_| "the token needs the claims username (text) and revision (number); exp must be a number",
        )
    }
}

fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Key {
    fn open(options: &JwtOptions) -> Result<Key, String> {
        use SignMethod::*;
        let secret = |algorithm| {
            let path = options.private_key.as_deref().expect("the options are valid");
            let secret = keys::secret(PRIVATE_KEY, path)?;
            Ok(Key::Secret(hmac::Key::new(algorithm, &secret)))
        };
        let (kind, scheme, algorithm): (_, _, &'static dyn VerificationAlgorithm) = match options.sign_method
        {
            Hs256 => return secret(hmac::HMAC_SHA256),
            Hs384 => return secret(hmac::HMAC_SHA384),
            Hs512 => return secret(hmac::HMAC_SHA512),
            Rs256 => (
                KeyKind::Rsa,
                SignatureScheme::RSA_PKCS1_SHA256,
                &algorithms::RSA_PKCS1_2048_8192_SHA256,
            ),
            Rs384 => (
                KeyKind::Rsa,
                SignatureScheme::RSA_PKCS1_SHA384,
                &algorithms::RSA_PKCS1_2048_8192_SHA384,
            ),
            Rs512 => (
                KeyKind::Rsa,
                SignatureScheme::RSA_PKCS1_SHA512,
                &algorithms::RSA_PKCS1_2048_8192_SHA512,
            ),
            Ps256 => (
                KeyKind::Rsa,
                SignatureScheme::RSA_PSS_SHA256,
                &algorithms::RSA_PSS_2048_8192_SHA256,
            ),
            Ps384 => (
                KeyKind::Rsa,
                SignatureScheme::RSA_PSS_SHA384,
                &algorithms::RSA_PSS_2048_8192_SHA384,
            ),
            Ps512 => (
                KeyKind::Rsa,
                SignatureScheme::RSA_PSS_SHA512,
                &algorithms::RSA_PSS_2048_8192_SHA512,
            ),
            Es256 => (
                KeyKind::P256,
                SignatureScheme::ECDSA_NISTP256_SHA256,
                &algorithms::ECDSA_P256_SHA256_FIXED,
            ),
            Es384 => (
                KeyKind::P384,
                SignatureScheme::ECDSA_NISTP384_SHA384,
                &algorithms::ECDSA_P384_SHA384_FIXED,
            ),
            EdDsa => (KeyKind::Ed25519, SignatureScheme::ED25519, &algorithms::ED25519),
        };
        let check = |setting: &str, path: &Path, key: &PublicKey| match key.kind == kind {
            true => Ok(()),
            false => Err(format!(
                "{setting} {}: has {}, but {} needs {kind}; use another file or sign-method",
                path.display(),
                key.kind,
                options.sign_method
            )),
        };
        let (mut public, mut signer) = (None, None);
        if let Some(path) = &options.public_key {
            let key = keys::public_key(PUBLIC_KEY, path)?;
            check(PUBLIC_KEY, path, &key)?;
            public = Some(key);
        }
        if let Some(path) = &options.private_key {
            let (key, own) = keys::private_key(PRIVATE_KEY, path)?;
            check(PRIVATE_KEY, path, &own)?;
            if public.is_some_and(|public| public != own) {
                return Err(format!(
                    "{PRIVATE_KEY} {}: does not belong to pub-key; use a matching key pair, or omit pub-key",
                    path.display()
                ));
            }
            public = Some(own);
            signer = key.choose_scheme(&[scheme]);
        }
        let public = public.expect("the options are valid");
        Ok(Key::Pair {
            public: UnparsedPublicKey::new(algorithm, public.bytes),
            signer,
        })
    }

    fn sign(&self, method: SignMethod, text: &[u8]) -> Result<Vec<u8>, String> {
        match self {
            Key::Secret(key) => Ok(hmac::sign(key, text).as_ref().to_vec()),
            Key::Pair { signer: None, .. } => Err("--auth-token has no priv-key to sign with".to_owned()),
            Key::Pair {
                signer: Some(signer), ..
            } => {
                let signature = signer.sign(text).map_err(|error| error.to_string())?;
                Ok(match method {
                    SignMethod::Es256 => fixed(&signature, 32),
                    SignMethod::Es384 => fixed(&signature, 48),
                    _ => signature,
                })
            }
        }
    }

    fn verifies(&self, text: &[u8], signature: &[u8]) -> bool {
        match self {
            Key::Secret(key) => hmac::verify(key, text, signature).is_ok(),
            Key::Pair { public, .. } => public.verify(text, signature).is_ok(),
        }
    }
}

/// Converts an ECDSA signature from DER to the JWT format (RFC 7518): `r` followed by `s`, each padded to `length`
/// bytes.
///
/// Assumes one-byte DER length fields. They suffice because P-256 and P-384 signatures are shorter than 128 bytes.
fn fixed(der: &[u8], length: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(2 * length);
    let mut rest = &der[2..];
    for _ in 0..2 {
        let (number, after) = rest[2..].split_at(usize::from(rest[1]));
        // DER integers vary in length. Strip the leading sign byte of a long one, and left-pad a short one with zeros.
        let digits = &number[number.len().saturating_sub(length)..];
        out.resize(out.len() + length - digits.len(), 0);
        out.extend_from_slice(digits);
        rest = after;
    }
    out
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use super::*;

    /// The directory of test keys. The file `tokens` there holds tokens that etcd 3.6.16 signed with these keys, for
    /// the user `alice` at auth revision 4.
    const KEYS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/keys");
    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn alice() -> Caller {
        Caller {
            user: "alice".to_owned(),
            auth_revision: 4,
        }
    }

    /// Options with the private key for this signature algorithm.
    fn options(method: &str) -> JwtOptions {
        let name = match method {
            "ES256" => "p256.key",
            "ES384" => "p384.key",
            "EdDSA" => "ed25519.key",
            method if method.starts_with('H') => "secret",
            _ => "rsa.key",
        };
        JwtOptions {
            private_key: Some(format!("{KEYS}/{name}").into()),
            ..JwtOptions::new(method.parse().unwrap())
        }
    }

    fn jwt(method: &str) -> Jwt {
        Jwt::open(&options(method)).unwrap()
    }

    /// Signs a token with the key of `jwt`.
    fn signed(jwt: &Jwt, header: &str, claims: &str) -> String {
        let text = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
        let signature = jwt.key.sign(jwt.method, text.as_bytes()).unwrap();
        format!("{text}.{}", BASE64.encode(signature))
    }

    #[test]
    fn tokens_are_those_of_etcd() {
        let tokens = fs::read_to_string(format!("{KEYS}/tokens")).unwrap();
        assert_eq!(tokens.lines().count(), 12);
        for line in tokens.lines() {
            let (method, token) = line.split_once(' ').unwrap();
            let mut jwt = jwt(method);
            assert_eq!(jwt.caller_at(token, NOW), Ok(alice()), "{method}");
            // With the same expiry time, kvorum's token differs from etcd's only in the signature.
            jwt.ttl = Duration::from_secs(jwt.claims(token).unwrap().exp as u64) - NOW;
            let own = jwt.issue_at("alice", 4, NOW).unwrap();
            assert_eq!(own.rsplit_once('.').unwrap().0, token.rsplit_once('.').unwrap().0);
            assert_eq!(jwt.caller_at(&own, NOW), Ok(alice()), "{method}");
        }
    }

    #[test]
    fn a_token_ends_with_its_lifetime() {
        let jwt = jwt("ES256");
        let token = jwt.issue_at("alice", 4, NOW).unwrap();
        let at = |millis| jwt.caller_at(&token, NOW + Duration::from_millis(millis));
        assert_eq!(at(299_999), Ok(alice()));
        assert_eq!(at(300_000), Err("it expired"));
        assert_eq!(at(0), Ok(alice()), "expiry depends only on the current time");
    }

    #[test]
    fn claims_count_as_in_etcd() {
        let jwt = jwt("HS256");
        let check = |claims: &str, expected: Result<u64, &str>| {
            let token = signed(&jwt, r#"{"alg":"HS256"}"#, claims);
            let revision = jwt.caller_at(&token, NOW).map(|caller| caller.auth_revision);
            match (&revision, expected) {
                (Err(why), Err(expected)) => assert!(why.contains(expected), "{claims}: {why}"),
                _ => assert_eq!(revision, expected, "{claims}"),
            }
        };
        check(r#"{"username":"alice","revision":4}"#, Ok(4));
        check(
            r#"{"username":"alice","revision":4.5,"iss":"me","iat":1900000000}"#,
            Ok(4),
        );
        check(r#"{"username":"alice","revision":-1}"#, Ok(0));
        check(r#"{"username":"alice","revision":4,"exp":0}"#, Ok(4));
        check(r#"{"username":"alice","revision":4,"exp":1800000001.5}"#, Ok(4));
        check(
            r#"{"username":"alice","revision":4,"exp":1800000000.5}"#,
            Err("expired"),
        );
        check(r#"{"username":"alice","revision":4,"exp":-1}"#, Err("expired"));
        check(
            r#"{"username":"alice","revision":4,"exp":null}"#,
            Err("exp must be"),
        );
        check(
            r#"{"username":"alice","revision":4,"exp":"1900000000"}"#,
            Err("exp must be"),
        );
        check(
            r#"{"username":"alice","revision":4,"nbf":1800000001}"#,
            Err("not valid yet"),
        );
        check(r#"{"username":"alice","revision":"4"}"#, Err("needs the claims"));
        check(r#"{"username":"alice"}"#, Err("needs the claims"));
        check(r#"{"revision":4}"#, Err("needs the claims"));
        check("[]", Err("needs the claims"));
        check("", Err("needs the claims"));
    }

    /// Covers a missing signature, altered claims, a wrong algorithm, and an HMAC that uses the public key as its
    /// secret.
    #[test]
    fn forged_tokens_are_invalid() {
        let jwt = jwt("RS256");
        let claims = r#"{"username":"root","revision":4}"#;
        let check = |token: &str, expected: &str| {
            let why = jwt.caller_at(token, NOW).unwrap_err();
            assert!(why.contains(expected), "{token}: {why}");
        };
        let good = signed(&jwt, r#"{"alg":"RS256"}"#, claims);
        assert_eq!(jwt.caller_at(&good, NOW).unwrap().user, "root");
        let (text, signature) = good.rsplit_once('.').unwrap();

        let Key::Pair { public, .. } = &jwt.key else {
            panic!("RS256 has a pair of keys");
        };
        let public = hmac::Key::new(hmac::HMAC_SHA256, public.as_ref());
        for alg in ["HS256", "RS256"] {
            let text = format!(
                "{}.{}",
                BASE64.encode(format!(r#"{{"alg":"{alg}"}}"#)),
                BASE64.encode(claims)
            );
            let forged = format!("{text}.{}", BASE64.encode(hmac::sign(&public, text.as_bytes())));
            check(
                &forged,
                if alg == "HS256" {
                    "sign-method"
                } else {
                    "signature"
                },
            );
        }
        for alg in ["none", "None", "", "RS512", "PS256", "rs256"] {
            let header = format!(r#"{{"alg":"{alg}"}}"#);
            check(&signed(&jwt, &header, claims), "sign-method");
        }
        let other = BASE64.encode(r#"{"username":"root","revision":5}"#);
        let header = text.split_once('.').unwrap().0;
        check(&format!("{header}.{other}.{signature}"), "signature");
        check(&format!("{text}."), "signature");
        check(&format!("{text}.{}", &signature[4..]), "signature");
        check(
            &signed(&jwt, r#"{"alg":"RS256","crit":["b64"],"b64":false}"#, claims),
            "critical",
        );
        for malformed in [
            "",
            ".",
            "..",
            "a.b.c",
            "abcdefghijklmnop.17",
            text,
            &format!("{good}.x"),
        ] {
            check(malformed, "not a JSON Web Token");
        }
    }

    #[test]
    fn without_a_private_key_tokens_are_verified_only() {
        for method in ["RS512", "PS384", "ES256", "ES384", "EdDSA"] {
            let options = options(method);
            let verifier = Jwt::open(&JwtOptions {
                public_key: options
                    .private_key
                    .as_ref()
                    .map(|path| path.with_extension("pub")),
                private_key: None,
                ..options
            });
            let (issuer, verifier) = (jwt(method), verifier.unwrap());
            let token = issuer.issue("alice", 4).unwrap();
            assert_eq!(verifier.caller(&token), Ok(alice()), "{method}");
            assert!(issuer.issues() && !verifier.issues());
            assert!(verifier.issue("alice", 4).is_err());
        }
    }

    #[test]
    fn errors_name_the_file_and_say_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let others = rcgen::KeyPair::generate().unwrap().public_key_pem();
        fs::write(dir.path().join("other.pub"), others).unwrap();
        let check = |method: &str, private: &str, public: &str, expected: &str| {
            let file = |name: &str| match name {
                "" => None,
                "other.pub" => Some(dir.path().join(name)),
                name => Some(format!("{KEYS}/{name}").into()),
            };
            let opened = Jwt::open(&JwtOptions {
                private_key: file(private),
                public_key: file(public),
                ..options(method)
            });
            let why = opened.unwrap_err();
            assert!(why.starts_with("auth-token: ") && why.contains(expected), "{why}");
        };
        check(
            "RS256",
            "none",
            "",
            "/none: cannot be read: no such file or directory",
        );
        check(
            "RS256",
            "",
            "none",
            "/none: cannot be read: no such file or directory",
        );
        check(
            "RS512",
            "p256.key",
            "",
            "/p256.key: has a P-256 key, but RS512 needs an RSA key",
        );
        check(
            "EdDSA",
            "",
            "rsa.pub",
            "/rsa.pub: has an RSA key, but EdDSA needs an Ed25519 key",
        );
        check(
            "ES384",
            "p384.key",
            "other.pub",
            "/p384.key: does not belong to pub-key",
        );
        check("ES256", "p256.pub", "", "/p256.pub: has no private key");
        check(
            "ES256",
            "",
            "p256.key",
            "`openssl pkey -in PRIVATE_KEY -pubout` prints it",
        );
        check(
            "ES256",
            "",
            "",
            "needs priv-key to issue tokens, or pub-key to verify them",
        );
        check(
            "HS256",
            "",
            "rsa.pub",
            "needs priv-key, a file with the shared secret",
        );
    }

    #[test]
    fn neither_keys_nor_tokens_are_shown() {
        let jwt = jwt("HS256");
        let token = jwt.issue("alice", 4).unwrap();
        jwt.caller(&token).unwrap();
        assert_eq!(format!("{jwt:?}"), "Jwt { method: Hs256, ttl: 300s, .. }");
    }

    #[test]
    fn verified_tokens_do_not_pile_up() {
        let jwt = jwt("HS256");
        let token = jwt.issue("alice", 4).unwrap();
        let claims = jwt.claims(&token).unwrap();
        let others = (1..VERIFIED_MAX).map(|n| (n.to_string(), claims.clone()));
        jwt.verified.lock().unwrap().extend(others);
        assert_eq!(jwt.verified.lock().unwrap().len(), VERIFIED_MAX);
        assert_eq!(jwt.caller(&token), Ok(alice()));
        assert_eq!(jwt.verified.lock().unwrap().len(), VERIFIED_MAX);
        jwt.caller(&jwt.issue("alice", 5).unwrap()).unwrap();
        assert_eq!(jwt.verified.lock().unwrap().len(), 1);
    }
}
