//! Messages name the flags of `kvorum serve`. A member that was started with etcd's flags needs other names.

use crate::MemberOptions;

/// The flags in a member's messages that `kvorum etcd` lacks, and what it has in their place.
const WITH_ETCDS_FLAGS: [(&str, &str); 10] = [
    ("--advertise-peer HOST:PORT", "--initial-advertise-peer-urls URL"),
    ("--allow-plaintext-clients", "KVORUM_ALLOW_PLAINTEXT_CLIENTS=true"),
    ("--allow-plaintext-peers", "KVORUM_ALLOW_PLAINTEXT_PEERS=true"),
    ("--cluster-token", "--initial-cluster-token"),
    ("--join", "--initial-cluster-state=existing"),
    ("--listen-client", "--listen-client-urls"),
    ("--migrate-to-tls", "KVORUM_MIGRATE_TO_TLS=true"),
    ("--request-bytes-max", "--max-request-bytes"),
    ("--skip-entry", "KVORUM_SKIP_ENTRY"),
    ("--store-dir", "KVORUM_STORE_DIR"),
];

impl MemberOptions {
    /// `message` with the names of the command that has started this member.
    pub fn worded(&self, message: &str) -> String {
        worded(message, self.etcd.identity.is_some())
    }
}

/// `message` with the names of `kvorum etcd`, if `is_etcd`. Command lines of kvorum stay as they are.
pub fn worded(message: &str, is_etcd: bool) -> String {
    if !is_etcd {
        return message.to_owned();
    }
    let mut text = String::new();
    let mut rest = message;
    while let Some(at) = rest.find("--") {
        text.push_str(&rest[..at]);
        rest = &rest[at..];
        let clause = text.rsplit(['`', ';']).next().unwrap_or_default();
        let is_in_command = text.matches('`').count() % 2 == 1
            || ["kvorum restore ", "kvorum serve "]
                .iter()
                .any(|command| clause.contains(command));
        let is_next = |flag: &str| {
            let after = rest.strip_prefix(flag);
            after.is_some_and(|after| !after.starts_with(|c: char| c == '-' || c.is_alphanumeric()))
        };
        let found = WITH_ETCDS_FLAGS
            .into_iter()
            .find(|(flag, _)| !is_in_command && is_next(flag));
        let (flag, name) = found.unwrap_or(("--", "--"));
        text.push_str(name);
        rest = &rest[flag.len()..];
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_what_the_running_command_has() {
        let advice = "run `kvorum member replace a`, then start with --join; check --store-dir";
        assert_eq!(worded(advice, false), advice);
        assert_eq!(
            worded(advice, true),
            "run `kvorum member replace a`, then start with --initial-cluster-state=existing; check KVORUM_STORE_DIR"
        );
        for same in [
            "--listen-client-urls",
            "run `x --join`",
            "run kvorum restore d --cluster-token t",
        ] {
            assert_eq!(worded(same, true), same);
        }
    }
}
