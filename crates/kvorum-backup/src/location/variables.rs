//! The variables `AWS_*` and those for proxies, checked and turned into the settings of S3's client. The library panics
//! on a value that does not fit into a header or a URL.

use std::collections::BTreeMap;

use encoding_rs::UTF_8;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use reqwest::{NoProxy, Proxy, Url};

/// The first one that is set counts.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
const OTHER_URLS: [&str; 3] = [
    "AWS_ENDPOINT_URL_STS",
    "AWS_METADATA_ENDPOINT",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

#[derive(Clone)]
pub(super) struct Variables {
    values: BTreeMap<String, String>,
    /// Where they were read, for errors about credentials.
    pub origin: String,
}

impl std::fmt::Debug for Variables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.values.keys()).finish()
    }
}

impl Variables {
    /// Values often come from files, so white space around them and a byte order mark do not count.
    pub fn new(mut values: BTreeMap<String, String>) -> Variables {
        for value in values.values_mut() {
            let (text, _) = UTF_8.decode_with_bom_removal(value.as_bytes());
            *value = text.trim().to_owned();
        }
        Variables {
            values,
            origin: "the environment".to_owned(),
        }
    }

    /// An empty variable is not set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Where the credentials of a request come from.
    pub fn describe_credentials(&self) -> String {
        match self.get(KEY_ID) {
            Some(_) => format!("the key comes from {}", self.origin),
            None => format!("there is no key in {}", self.origin),
        }
    }

    /// With the spellings that the library accepts.
    pub fn is_true(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or_default().to_ascii_lowercase();
        ["1", "true", "on", "yes", "y"].contains(&value.as_str())
    }

    /// `None` for Amazon's. An empty one is an error, so that a mistake sends no data there.
    pub fn endpoint(&self) -> Result<Option<&str>, String> {
        let Some((name, url)) = ENDPOINTS.iter().find_map(|name| self.values.get_key_value(*name)) else {
            return Ok(None);
        };
        match (url.starts_with("http://") || url.starts_with("https://")) && !url.contains('@') {
            true => Ok(Some(url)),
            false => Err(format!(
                "write {name} as https://HOST[:PORT], without credentials"
            )),
        }
    }

    /// The proxies in the usual variables. The library would take them from this process, which need not be the member.
    pub fn proxies(&self) -> Vec<Proxy> {
        let get = |name: &str| {
            let value = self
                .values
                .get(name)
                .or_else(|| self.values.get(&name.to_ascii_lowercase()));
            value.map(String::as_str).filter(|value| !value.is_empty())
        };
        let excluded = get("NO_PROXY").and_then(NoProxy::from_string);
        let named = [
            get("HTTP_PROXY").map(Proxy::http),
            get("HTTPS_PROXY").map(Proxy::https),
            get("ALL_PROXY").map(Proxy::all),
        ];
        // Like the library, this ignores a malformed URL.
        let valid = named.into_iter().flatten().flatten();
        valid.map(|proxy| proxy.no_proxy(excluded.clone())).collect()
    }

    /// Errors name the variable, and never its value.
    pub fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, String> {
        self.check_credentials()?;
        if !is_name(bucket) {
            return Err("the name of a bucket has only letters, digits, `.`, `-` and `_`".to_owned());
        }
        let mut builder = AmazonS3Builder::new();
        for (name, value) in self.values.iter().filter(|(_, value)| !value.is_empty()) {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                check(name, value)?;
                builder = builder.with_config(key, value);
            }
        }
        let is_virtual = match self.get("AWS_S3_ADDRESSING_STYLE") {
            Some("virtual") => true,
            None | Some("path" | "auto") => false,
            Some(_) => return Err("set AWS_S3_ADDRESSING_STYLE to `path` or `virtual`".to_owned()),
        };
        if is_virtual {
            builder = builder.with_virtual_hosted_style_request(true);
        }
        if let Some(endpoint) = self.endpoint()? {
            let endpoint = endpoint.trim_end_matches('/');
            let with_bucket = format!("://{bucket}.");
            let endpoint = match is_virtual && !endpoint.contains(&with_bucket) {
                true => endpoint.replacen("://", &with_bucket, 1),
                false => endpoint.to_owned(),
            };
            if !is_url(&endpoint) {
                return Err(
                    "AWS_S3_ADDRESSING_STYLE=virtual needs a host name in AWS_ENDPOINT_URL, not an address"
                        .to_owned(),
                );
            }
            builder = builder
                .with_allow_http(endpoint.starts_with("http://"))
                .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        Ok(builder.with_bucket_name(bucket))
    }

    fn check_credentials(&self) -> Result<(), String> {
        let origin = &self.origin;
        match (self.get(KEY_ID), self.get(SECRET)) {
            (Some(_), Some(_)) => Ok(()),
            (Some(_), None) => Err(format!(
                "{SECRET} is empty or not set, but {KEY_ID} is set; set both in {origin}"
            )),
            (None, Some(_)) => Err(format!(
                "{KEY_ID} is empty or not set, but {SECRET} is set; set both in {origin}"
            )),
            (None, None) => match self.get(TOKEN_FILE).map(std::fs::read) {
                Some(Ok(token)) if token.iter().any(u8::is_ascii_control) => {
                    Err(format!("the file in {TOKEN_FILE} has a line break; remove it"))
                }
                _ => Ok(()),
            },
        }
    }
}

fn check(name: &str, value: &str) -> Result<(), String> {
    let is_unreadable = |letter: char| letter.is_control() || letter == char::REPLACEMENT_CHARACTER;
    let why = match name {
        "AWS_PROXY_CA_CERTIFICATE" => return Ok(()),
        _ if value.contains(is_unreadable) => {
            "has a line break inside, or is not UTF-8; set it to one line of text"
        }
        "AWS_REGION" | "AWS_DEFAULT_REGION" if !is_name(value) => "is not a region; write it like eu-west-1",
        _ if (ENDPOINTS.contains(&name) || OTHER_URLS.contains(&name)) && !is_url(value) => {
            "is not a URL; write it as https://HOST[:PORT]"
        }
        _ => return Ok(()),
    };
    Err(format!("{name} {why}"))
}

fn is_name(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// The library parses it in both ways.
fn is_url(text: &str) -> bool {
    Url::parse(text).is_ok_and(|url| url.has_host()) && text.parse::<http::Uri>().is_ok()
}
