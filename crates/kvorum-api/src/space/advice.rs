//! The words with which errors, the log, `doctor` and `du` say what fills the store, and what helps.

use kvorum_model::shell::word;
use kvorum_model::units::rounded_size;
use kvorum_mvcc::inspect::MainPrefix;
use kvorum_proto::kvorum::v1 as pb;

use super::rule::{Limits, SMALL_VALUE_BYTES};

/// A longer path is cut in messages.
const PATH_BYTES_MAX: usize = 200;

/// A prefix with its share of `whole_bytes`.
pub fn share_of(prefix: &MainPrefix, whole_bytes: u64) -> pb::MainPrefix {
    pb::MainPrefix {
        path: prefix.path.clone(),
        is_folder: prefix.is_folder,
        percent: (prefix.bytes * 100 / whole_bytes.max(1)).min(100) as u32,
        is_mostly_history: 2 * prefix.history_bytes > prefix.bytes,
    }
}

/// The path in a form that is safe for a terminal, and that cannot pass for a suggested command.
fn shown(path: &[u8]) -> String {
    let cut = String::from_utf8_lossy(&path[..path.len().min(PATH_BYTES_MAX)]);
    let rest = if path.len() > PATH_BYTES_MAX { "…" } else { "" };
    format!("{}{rest}", cut.escape_debug()).replace('`', r"\x60")
}

/// For example, `app/ holds 91% of the store, mostly as history`.
pub fn holding(prefix: &pb::MainPrefix) -> String {
    let form = if prefix.is_mostly_history {
        "history"
    } else {
        "live keys"
    };
    format!(
        "{} holds {}% of the store, mostly as {form}",
        shown(&prefix.path),
        prefix.percent
    )
}

/// The command that shows more about a prefix: its writers, or its keys.
pub fn next_command(prefix: &pb::MainPrefix) -> String {
    let path = shown(&prefix.path);
    if prefix.is_mostly_history {
        "kvorum top".to_owned()
    } else if prefix.path == path && !path.starts_with('-') {
        format!("kvorum du {}", word(&path))
    } else {
        "kvorum du".to_owned()
    }
}

/// What frees the space of a prefix in a store at this revision. It begins in lower case, and has no full stop.
pub fn cure(prefix: &pb::MainPrefix, revision: i64) -> String {
    let path = shown(&prefix.path);
    if prefix.is_mostly_history {
        format!(
            "stop the client that rewrites {path}, and then wait for a compaction, or discard the history of all keys with \
             `kvorum compact {revision} --physical`"
        )
    } else {
        format!(
            "stop the client that fills {path}, and delete the keys that you do not need, if they are millions with \
             `kvorum del --prefix PREFIX --in-portions --keep-history`; then wait for a compaction, or run \
             `kvorum compact REVISION --physical` with the newest revision"
        )
    }
}

/// For example, `1.4GiB, 87 % of its soft quota of 1.6GiB`. It names the soft quota until the quota is nearly reached.
pub fn fullness(used_bytes: u64, limits: Limits) -> String {
    let is_soft = limits.lowest() == Some(limits.soft_quota_bytes) && !limits.is_nearly_full_at(used_bytes);
    let (name, limit) = if is_soft {
        ("soft quota", limits.soft_quota_bytes)
    } else {
        ("quota", limits.quota_bytes)
    };
    let percent = used_bytes.saturating_mul(100) / limit.max(1);
    format!(
        "{}, {percent} % of its {name} of {}",
        rounded_size(used_bytes),
        rounded_size(limit)
    )
}

/// Why the soft quota has refused a write.
#[derive(Clone, Debug)]
pub enum Refusal {
    /// The key is in a prefix that fills the store.
    Prefix(pb::MainPrefix),
    /// The reader of the message may not learn about the prefix.
    HiddenPrefix,
    /// The store is far above the soft quota.
    Everybody,
}

impl Refusal {
    pub(crate) fn hidden(self) -> Refusal {
        match self {
            Refusal::Prefix(_) => Refusal::HiddenPrefix,
            other => other,
        }
    }

    pub(crate) fn reason(&self) -> String {
        match self {
            Refusal::Prefix(prefix) => format!("{}, and the soft quota is reached", holding(prefix)),
            Refusal::HiddenPrefix => "the soft quota is reached, and the key's prefix is refused".to_owned(),
            Refusal::Everybody => format!(
                "the store is far above its soft quota, and takes only values of up to {SMALL_VALUE_BYTES} bytes for existing keys"
            ),
        }
    }
}
