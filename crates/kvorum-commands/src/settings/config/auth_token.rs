//! `auth-token` in etcd's syntax: `simple`, or `jwt,priv-key=app.rsa,sign-method=RS512,ttl=10m`.

use std::path::PathBuf;

use kvorum_model::units::{format_duration, parse_duration};
use kvorum_options::{AuthToken, JwtOptions, SignMethod};

const OPTIONS: &str = "write sign-method, priv-key, pub-key or ttl";

/// Parses the value of `auth-token`.
///
/// # Errors
/// The token type is unknown, an option is unknown, repeated or invalid, or `jwt` has no `sign-method`.
pub fn read(text: &str) -> Result<AuthToken, String> {
    let mut parts = text.split(',').map(str::trim);
    match parts.next() {
        Some("simple") => match parts.next() {
            None => Ok(AuthToken::Simple),
            Some(_) => Err("simple tokens take no options; set auth-token-ttl for their lifetime".to_owned()),
        },
        Some("jwt") => jwt(parts).map(AuthToken::Jwt),
        other => Err(format!(
            "unknown token type {:?}: write simple, or jwt with its options",
            other.unwrap_or_default()
        )),
    }
}

fn jwt<'a>(parts: impl Iterator<Item = &'a str>) -> Result<JwtOptions, String> {
    let mut given: Vec<(&str, &str)> = Vec::new();
    for part in parts {
        let (name, value) = part
            .split_once('=')
            .ok_or_else(|| format!("the option `{part}` of jwt has no value; write {part}=VALUE"))?;
        if given.iter().any(|(known, _)| *known == name) {
            return Err(format!("{name} is given twice"));
        }
        given.push((name, value));
    }
    let of = |name: &str| {
        let mut given = given
            .iter()
            .filter(|(known, value)| *known == name && !value.is_empty());
        given.next().map(|(_, value)| *value)
    };
    let known = ["sign-method", "priv-key", "pub-key", "ttl"];
    if let Some((name, _)) = given.iter().find(|(name, _)| !known.contains(name)) {
        return Err(format!("`{name}` is not an option of jwt: {OPTIONS}"));
    }
    let method: SignMethod = of("sign-method")
        .ok_or("jwt needs a sign-method, for example sign-method=RS256")?
        .parse()
        .map_err(|error: kvorum_options::OptionsError| error.0)?;
    let mut options = JwtOptions {
        public_key: of("pub-key").map(PathBuf::from),
        private_key: of("priv-key").map(PathBuf::from),
        ..JwtOptions::new(method)
    };
    if let Some(ttl) = of("ttl") {
        options.ttl = parse_duration(ttl).map_err(|why| format!("ttl: {why}"))?;
    }
    Ok(options)
}

/// Formats a value of `auth-token` so that [`read`] accepts it.
pub fn show(token: &AuthToken) -> String {
    let AuthToken::Jwt(jwt) = token else {
        return "simple".to_owned();
    };
    let file = |name: &str, path: &Option<PathBuf>| {
        let path = path.as_ref();
        path.map_or(String::new(), |path| format!(",{name}={}", path.display()))
    };
    format!(
        "jwt{}{},sign-method={},ttl={}",
        file("pub-key", &jwt.public_key),
        file("priv-key", &jwt.private_key),
        jwt.sign_method,
        format_duration(jwt.ttl)
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn values_read_as_in_etcd() {
        let full = "jwt,pub-key=app.rsa.pub,priv-key=app.rsa,sign-method=RS512,ttl=10m";
        let expected = JwtOptions {
            public_key: Some("app.rsa.pub".into()),
            private_key: Some("app.rsa".into()),
            ttl: Duration::from_secs(600),
            ..JwtOptions::new(SignMethod::Rs512)
        };
        assert_eq!(read(full), Ok(AuthToken::Jwt(expected)));
        let short = "jwt,sign-method=EdDSA,priv-key=a=b,pub-key=";
        let expected = JwtOptions {
            private_key: Some("a=b".into()),
            ..JwtOptions::new(SignMethod::EdDsa)
        };
        assert_eq!(expected.ttl, Duration::from_secs(300));
        assert_eq!(read(short), Ok(AuthToken::Jwt(expected)));
        for text in ["simple", full, short] {
            let token = read(text).unwrap();
            assert_eq!(read(&show(&token)), Ok(token), "{text}");
        }
    }

    #[test]
    fn errors_say_what_to_write() {
        for (text, expected) in [
            ("", "write simple, or jwt"),
            ("paper", "unknown token type \"paper\""),
            ("simple,ttl=10m", "set auth-token-ttl"),
            ("jwt", "needs a sign-method"),
            ("jwt,sign-method", "write sign-method=VALUE"),
            ("jwt,sign-method=RS128", "write one of HS256"),
            ("jwt,sign-method=none", "write one of HS256"),
            ("jwt,sign-method=ES512", "use ES384"),
            ("jwt,sign-method=RS256,tll=10m", "`tll` is not an option"),
            ("jwt,sign-method=RS256,ttl=1m,ttl=2m", "ttl is given twice"),
            ("jwt,sign-method=RS256,ttl=10x", "is not a duration"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
