//! The settings that the cluster shares, beside the options of this member.

use kvorum_mvcc::Settings;
use kvorum_proto::kvorum::v1::SharedSettings;

use super::MemberApi;

impl MemberApi {
    /// The options of this member that have no effect, because the cluster has other values. A default value is left out:
    /// it cannot be told from an option that nobody has set.
    pub fn ignored_settings(&self, cluster: &Settings) -> SharedSettings {
        let default = Settings::default();
        let history_ms = u64::try_from(self.options.storage.history.as_millis()).unwrap_or(u64::MAX);
        let key_bytes_max = self.options.limits.key_bytes_max as u64;
        let ignored = |own: u64, others: [u64; 2]| (!others.contains(&own)).then_some(own);
        SharedSettings {
            history_ms: ignored(history_ms, [cluster.history_ms, default.history_ms]),
            key_bytes_max: ignored(key_bytes_max, [cluster.key_bytes_max, default.key_bytes_max]),
        }
    }
}
