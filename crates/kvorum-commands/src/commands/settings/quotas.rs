//! The settings `quota` and `soft-quota`.

use kvorum_api::space::setting::{changed, quotas_in, refuses_at_once};
use kvorum_cli::advice;
use kvorum_cli::failure::Failure;
use kvorum_client::Client;
use kvorum_client::proto::etcd::AlarmType;
use kvorum_client::proto::v1::{QuotaChange, SettingsResponse};
use kvorum_model::units::format_size;

use crate::inspect::{guard, words};

pub(super) fn is_change(current: &SettingsResponse, change: QuotaChange) -> bool {
    let quotas = quotas_in(current.quotas.unwrap_or_default());
    changed(quotas, change) != quotas
}

/// If the change refuses writes at once, says so, and fails unless the user accepts that.
pub(super) async fn confirm(
    current: &SettingsResponse,
    change: &mut QuotaChange,
    yes: bool,
) -> Result<(), Failure> {
    let status = current.quotas.unwrap_or_default();
    change.accepts_refusals = yes;
    if !refuses_at_once(status, *change) {
        return Ok(());
    }

    let refused = match change.soft_quota_bytes {
        Some(_) => {
            "puts at once: those of the prefix that fills the store, and far above the limit also those of others"
        }
        None => "all puts at once",
    };
    eprintln!(
        "The store takes {}, so this limit refuses {refused}.",
        words::size(status.used_bytes)
    );
    if !yes && !guard::can_ask() {
        return Err(Failure::usage(
            "nothing was changed, because there is no terminal to ask on; add --yes",
        ));
    }
    if !yes && !guard::ask("Change the limit?").await? {
        return Err(Failure::error("cancelled; nothing was changed"));
    }
    change.accepts_refusals = true;
    Ok(())
}

/// Points to an alarm that outlasts the change.
pub(super) async fn note_alarm(client: &Client) {
    // The change has succeeded, whether or not the alarms can be read.
    let alarms = client.alarms().await.unwrap_or_default().alarms;
    if alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Nospace) {
        let hint = "The alarm NOSPACE is still active. Once the store has room, run `kvorum alarm disarm`.";
        eprintln!("{}", advice::text(hint));
    }
}

fn limit(bytes: u64) -> String {
    match bytes {
        0 => "none".to_owned(),
        bytes => format_size(bytes),
    }
}

/// The names and values for the table of settings.
pub(super) fn rows(response: &SettingsResponse) -> Vec<[String; 2]> {
    let Some(status) = response.quotas else {
        return Vec::new();
    };
    let quota = match (status.cluster_quota_bytes, status.member_quota_bytes) {
        (None, own @ 1..) => format!("{} (the flag of member {})", limit(own), response.member),
        (cluster, _) => limit(cluster.unwrap_or(0)),
    };
    vec![
        ["quota".to_owned(), quota],
        ["soft-quota".to_owned(), limit(status.soft_quota_bytes)],
    ]
}

/// The answering member's own quota, if it has no effect.
pub(super) fn ignored(response: &SettingsResponse) -> Option<String> {
    let status = response.quotas?;
    let own = status.member_quota_bytes;
    (own != 0 && own != status.cluster_quota_bytes?).then(|| format!("a quota of {}", limit(own)))
}
