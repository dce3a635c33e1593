//! The kind of token issued at login: `--auth-token`, as in etcd.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::{OptionsError, require};

/// Default lifetime of a JSON Web Token, as in etcd.
const TTL: Duration = Duration::from_secs(300);
/// Minimum lifetime of a JSON Web Token. Expiry times are in whole seconds, so a shorter lifetime cannot be expressed.
const TTL_MIN: Duration = Duration::from_secs(1);

/// The kind of token issued at login. All members must use the same kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AuthToken {
    /// Random strings, replicated to all members at login. They are kept only in memory, so a restarted member rejects
    /// earlier tokens.
    #[default]
    Simple,
    /// JSON Web Tokens.
    Jwt(JwtOptions),
}

/// How JSON Web Tokens are signed and verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    /// The signature algorithm.
    pub sign_method: SignMethod,
    /// The file with the public key, or with a certificate for it. Not needed with `private_key`.
    pub public_key: Option<PathBuf>,
    /// The file with the private key or the HMAC secret. If `None`, this member can verify tokens but not issue them.
    pub private_key: Option<PathBuf>,
    /// Lifetime of a token after the login.
    pub ttl: Duration,
}

impl JwtOptions {
    /// Options with no keys and etcd's default token lifetime.
    pub fn new(sign_method: SignMethod) -> Self {
        JwtOptions {
            sign_method,
            public_key: None,
            private_key: None,
            ttl: TTL,
        }
    }

    /// Checks that the options are consistent. Does not read the key files.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let method = self.sign_method;
        require(self.private_key.is_some() || !method.is_hmac(), || {
            format!("auth-token: {method} needs priv-key, a file with the shared secret")
        })?;
        require(self.private_key.is_some() || self.public_key.is_some(), || {
            format!("auth-token: {method} needs priv-key to issue tokens, or pub-key to verify them")
        })?;
        require(self.ttl >= TTL_MIN, || {
            format!("auth-token: ttl must be at least {TTL_MIN:?}")
        })
    }
}

/// A signature algorithm of RFC 7518 or RFC 8037.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignMethod {
    Hs256,
    Hs384,
    Hs512,
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    EdDsa,
}

impl SignMethod {
    const ALL: [(SignMethod, &'static str); 12] = [
        (SignMethod::Hs256, "HS256"),
        (SignMethod::Hs384, "HS384"),
        (SignMethod::Hs512, "HS512"),
        (SignMethod::Rs256, "RS256"),
        (SignMethod::Rs384, "RS384"),
        (SignMethod::Rs512, "RS512"),
        (SignMethod::Ps256, "PS256"),
        (SignMethod::Ps384, "PS384"),
        (SignMethod::Ps512, "PS512"),
        (SignMethod::Es256, "ES256"),
        (SignMethod::Es384, "ES384"),
        (SignMethod::EdDsa, "EdDSA"),
    ];

    /// The algorithm's name in a token's `alg` header field.
    pub fn name(self) -> &'static str {
        let own = SignMethod::ALL.iter().find(|(method, _)| *method == self);
        own.expect("all methods are listed").1
    }

    /// Whether one secret both signs and verifies.
    pub fn is_hmac(self) -> bool {
        matches!(self, SignMethod::Hs256 | SignMethod::Hs384 | SignMethod::Hs512)
    }
}

impl fmt::Display for SignMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for SignMethod {
    type Err = OptionsError;

    fn from_str(text: &str) -> Result<Self, OptionsError> {
        if let Some((method, _)) = SignMethod::ALL.iter().find(|(_, name)| *name == text) {
            return Ok(*method);
        }
        Err(OptionsError(match text {
            "ES512" => "sign-method ES512 is not supported: use ES384 with a P-384 key".to_owned(),
            _ => {
                let names = SignMethod::ALL.map(|(_, name)| name).join(", ");
                format!("`{text}` is not a sign-method: write one of {names}")
            }
        }))
    }
}
