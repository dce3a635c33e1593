//! Reads an error response of S3: its kind, the server's own explanation, and the setting that helps.

use http::StatusCode;

use super::failure::{Failure, FailureKind};

/// A proxy may answer with a whole web page.
const EXPLANATION_CHARS_MAX: usize = 1000;

pub(super) struct Refusal<'a> {
    pub status: StatusCode,
    pub body: &'a str,
    /// The header `x-amz-bucket-region`.
    pub region: Option<&'a str>,
    pub is_listing: bool,
    /// The credentials of the request, which a server may repeat.
    pub secrets: &'a [String],
}

impl Refusal<'_> {
    pub fn failure(&self) -> Failure {
        let mut text = self.status.to_string();
        let explanation = self.explanation();
        if !explanation.is_empty() {
            text = format!("{text}: {explanation}");
        }
        if let Some(advice) = self.advice() {
            text = format!("{text} ({advice})");
        }
        self.kind().because(text)
    }

    pub fn concerns_credentials(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
            || matches!(self.element("Code"), Some("ExpiredToken" | "InvalidToken"))
    }

    fn element(&self, name: &str) -> Option<&str> {
        let (_, rest) = self.body.split_once(&format!("<{name}>"))?;
        Some(rest.split_once(&format!("</{name}>"))?.0)
    }

    fn mentions(&self, words: &str) -> bool {
        self.explanation().to_ascii_lowercase().contains(words)
    }

    fn kind(&self) -> FailureKind {
        match (self.status.as_u16(), self.element("Code").unwrap_or_default()) {
            (_, "NoSuchBucket") | (501 | 505 | 507, _) => FailureKind::Permanent,
            (404, _) if !self.is_listing => FailureKind::Missing,
            (408 | 409 | 429 | 499.., _)
            | (_, "RequestTimeout" | "SlowDown" | "IncompleteBody" | "BadDigest") => FailureKind::Transient,
            (400, _) if self.mentions("md5") || self.mentions("checksum") => FailureKind::NeedsChecksum,
            _ => FailureKind::Permanent,
        }
    }

    fn explanation(&self) -> String {
        // The other elements repeat the request, with its token.
        let elements: Vec<&str> = ["Code", "Message", "Details"]
            .iter()
            .filter_map(|name| self.element(name))
            .collect();
        let mut text = match elements.is_empty() {
            true => without_tags(self.body),
            false => elements.join(": "),
        };
        for (entity, letter) in [
            ("&quot;", "\""),
            ("&#34;", "\""),
            ("&apos;", "'"),
            ("&#39;", "'"),
            ("&amp;", "&"),
        ] {
            text = text.replace(entity, letter);
        }
        let words = text.split(|letter: char| letter.is_whitespace() || letter.is_control());
        let words: Vec<&str> = words
            .filter(|word| !word.is_empty())
            .map(
                |word| match self.secrets.iter().any(|secret| word.contains(secret)) {
                    true => "[redacted]",
                    false => word,
                },
            )
            .collect();
        words.join(" ").chars().take(EXPLANATION_CHARS_MAX).collect()
    }

    fn advice(&self) -> Option<String> {
        let advice = match self.element("Code").unwrap_or_default() {
            code if code == "SecondLevelDomainForbidden"
                || code == "PathStyleDomainForbidden"
                || self.mentions("virtual host")
                || self.mentions("virtual-host") =>
            {
                "set AWS_S3_ADDRESSING_STYLE=virtual"
            }
            code if self.status.is_redirection()
                || [
                    "AuthorizationHeaderMalformed",
                    "InvalidRegion",
                    "IllegalLocationConstraintException",
                ]
                .contains(&code) =>
            {
                match self.element("Region").or(self.region) {
                    Some(region) => return Some(format!("set AWS_REGION={}", region.escape_debug())),
                    None => "check AWS_REGION and AWS_ENDPOINT_URL",
                }
            }
            "NoSuchBucket" => {
                "create the bucket, or check its name, AWS_ENDPOINT_URL and AWS_S3_ADDRESSING_STYLE"
            }
            "InvalidAccessKeyId" => "check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL",
            "SignatureDoesNotMatch" => "check AWS_SECRET_ACCESS_KEY and AWS_REGION",
            "ExpiredToken" | "InvalidToken" => "renew AWS_SESSION_TOKEN, or use a role",
            "RequestTimeTooSkewed" => "set this machine's clock",
            "InvalidObjectState" => {
                "retrieve the object from the archive, and keep lifecycle rules from archiving the backup"
            }
            "AccessDenied" => {
                "a restore needs s3:GetObject and s3:ListBucket, a member also s3:PutObject and s3:DeleteObject"
            }
            _ if self.kind() == FailureKind::NeedsChecksum => {
                "AWS_CHECKSUM_ALGORITHM chooses sha256 or crc64nvme"
            }
            _ if self.is_listing && self.status == StatusCode::NOT_FOUND => {
                "write AWS_ENDPOINT_URL without the bucket"
            }
            _ if self.mentions("https server") || self.mentions("https port") => {
                "write AWS_ENDPOINT_URL with https://"
            }
            _ => return None,
        };
        Some(advice.to_owned())
    }
}

fn without_tags(page: &str) -> String {
    let texts = page
        .split('<')
        .map(|part| part.split_once('>').map_or(part, |(_, text)| text));
    texts.collect::<Vec<_>>().join(" ")
}
