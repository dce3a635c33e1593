//! Counters of requests by client version.

use std::sync::OnceLock;

use super::{Counter, Exposition};

/// Maximum number of distinct version labels; further versions count as `other`. The limit is needed because a client
/// can send any text as its version.
const VERSIONS_MAX: usize = 16;
/// Maximum length of a version label, in bytes. A longer client version counts as `other`.
const VERSION_BYTES_MAX: usize = 32;
const KINDS: [&str; 2] = ["unary", "stream"];

/// Counts requests to etcd's services, by kind (unary or stream) and client version. Counting takes no lock.
#[derive(Debug, Default)]
pub struct ClientRequests {
    versions: [(OnceLock<String>, [Counter; 2]); VERSIONS_MAX],
    others: [Counter; 2],
}

impl ClientRequests {
    /// Counts a request. `version` is the value of `client-api-version` in the request's gRPC metadata.
    pub fn note(&self, version: Option<&str>, is_stream: bool) {
        self.of(version.unwrap_or("unknown"))[usize::from(is_stream)].add_one();
    }

    fn of(&self, version: &str) -> &[Counter; 2] {
        if version.len() > VERSION_BYTES_MAX {
            return &self.others;
        }
        let place =
            |(known, _): &&(OnceLock<String>, _)| *known.get_or_init(|| version.to_owned()) == version;
        self.versions
            .iter()
            .find(place)
            .map_or(&self.others, |(_, counts)| counts)
    }

    pub(crate) fn render(&self, page: &mut Exposition) {
        let mut family = page.counter(
            "etcd_server_client_requests_total",
            "Requests to etcd's services, by client version.",
        );
        let known = self
            .versions
            .iter()
            .filter_map(|(version, counts)| Some((version.get()?.as_str(), counts)));
        for (version, counts) in known.chain([("other", &self.others)]) {
            for (kind, count) in KINDS.iter().zip(counts).filter(|(_, count)| count.get() > 0) {
                family.sample(&[("client_api_version", version), ("type", kind)], count.get());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_told_apart_up_to_a_limit() {
        let requests = ClientRequests::default();
        requests.note(Some("3.6.0"), false);
        requests.note(Some("3.6.0"), true);
        requests.note(None, false);
        requests.note(Some(&"x".repeat(VERSION_BYTES_MAX + 1)), false);
        for n in 0..2 * VERSIONS_MAX {
            requests.note(Some(&format!("9.{n}")), false);
        }
        let mut page = Exposition::default();
        requests.render(&mut page);
        let text = page.into_text();
        let line = |version: &str, kind: &str, count: u64| {
            format!(
                "etcd_server_client_requests_total{{client_api_version=\"{version}\",type=\"{kind}\"}} {count}\n"
            )
        };
        assert!(
            text.contains(&line("3.6.0", "unary", 1)) && text.contains(&line("3.6.0", "stream", 1)),
            "{text}"
        );
        assert!(text.contains(&line("unknown", "unary", 1)), "{text}");
        // `3.6.0` and `unknown` take two of the 16 labels, which leaves 14 for the 32 new versions. The remaining 18
        // and the overlong version count as `other`.
        assert!(text.contains(&line("other", "unary", 2 * 16 - 14 + 1)), "{text}");
    }
}
