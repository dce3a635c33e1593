//! The service `kvorum.v1.Settings`: shows and changes what all members share.
//!
//! Two changes may pass their checks at the same time. The later entry then sets a history that is no shorter than the one its
//! caller has seen or accepted, and the state machine keeps the higher limit on keys.

mod quotas;

use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_model::limits::KEY_BYTES_CEILING;
use kvorum_model::{Command, Quotas, Setting};
use kvorum_mvcc::{FEATURE_LEVEL, Settings};
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{GetSettingsRequest, SetSettingsRequest, SettingsResponse, SharedSettings};
use kvorum_replica::Upgrade;
use tonic::{Request, Status};

pub(crate) fn service(api: MemberApi) -> Service<MemberApi> {
    Service::new("kvorum.v1.Settings", api)
        .unary("Get", |api, request| {
            Box::pin(api.counted(rpc!("Settings/Get"), get(api, request)))
        })
        .unary("Set", |api, request| {
            Box::pin(api.counted(rpc!("Settings/Set"), set(api, request)))
        })
}

async fn get(api: &MemberApi, request: Request<GetSettingsRequest>) -> Result<SettingsResponse, Status> {
    let context = Context::of(&request, &api.handle)?;
    api.require_token(&context, Subject::Nothing)?;
    api.require_user(&context).await?;
    api.barrier(&context).await?;
    Ok(response(api))
}

async fn set(api: &MemberApi, request: Request<SetSettingsRequest>) -> Result<SettingsResponse, Status> {
    let context = Context::of(&request, &api.handle)?;
    let changes = check(api, &context, request.get_ref()).await;
    let changes = changes.map_err(|status| Outcome::NotApplied.mark(status))?;
    let mut has_written = changes.quotas.is_some();
    if let Some(wanted) = changes.quotas {
        quotas::write(api, &context, wanted).await?;
    }
    for change in changes.settings {
        match api.write(&context, Command::ClusterSetting(change.clone())).await {
            Ok(_) => has_written = true,
            Err(error) if has_written => return Err(error.with_outcome(Outcome::Unknown).into()),
            Err(error) => return Err(error.into()),
        }
        tracing::info!(?change, "changed a setting of the cluster");
    }
    Ok(response(api))
}

/// What a request changes.
struct Changes {
    settings: Vec<Setting>,
    quotas: Option<Quotas>,
}

async fn check(api: &MemberApi, context: &Context, request: &SetSettingsRequest) -> Result<Changes, Status> {
    api.require_token(context, Subject::Nothing)?;
    api.require_admin(context, Subject::Nothing).await?;
    api.barrier(context).await?;
    let changes = changes(api.handle.state().cluster().settings, request)?;
    let state = api.handle.state();
    if !changes.is_empty()
        && state.is_following()
        && state
            .following()
            .is_some_and(|following| following.site.is_some())
    {
        return Err(api.handle.standby_refusal());
    }
    let quotas = quotas::changed(api, request.quotas.unwrap_or_default())?;
    // An older version could not take the change back.
    if (!changes.is_empty() || quotas.is_some()) && is_upgrading(api) {
        return Err(Status::failed_precondition(
            "kvorum: cannot change settings while an upgrade is not finished; see `kvorum upgrade status`",
        ));
    }
    Ok(Changes {
        settings: changes,
        quotas,
    })
}

/// The entries that lead from the `current` settings to those of the request.
fn changes(current: Settings, request: &SetSettingsRequest) -> Result<Vec<Setting>, Status> {
    let wanted = request.settings.unwrap_or_default();
    let mut changes = Vec::new();
    if let Some(bytes) = wanted
        .key_bytes_max
        .filter(|bytes| *bytes != current.key_bytes_max)
    {
        if bytes > KEY_BYTES_CEILING as u64 {
            return Err(Status::invalid_argument(format!(
                "kvorum: cannot raise key-bytes-max to {bytes} bytes: the most is {KEY_BYTES_CEILING}"
            )));
        }
        if bytes < current.key_bytes_max {
            return Err(Status::failed_precondition(format!(
                "kvorum: cannot lower key-bytes-max from {} to {bytes} bytes: longer keys may exist, so it can only be raised",
                current.key_bytes_max
            )));
        }
        changes.push(Setting::KeyBytesMax(bytes));
    }
    if let Some(ms) = wanted.history_ms.filter(|ms| *ms != current.history_ms) {
        let shortens = ms != 0 && (current.history_ms == 0 || ms < current.history_ms);
        if shortens && request.shortens_history_ms != Some(current.history_ms) {
            return Err(Status::failed_precondition(format!(
                "kvorum: cannot shorten the history: the request does not confirm the current value of {} ms, which may have \
                 just changed; check `kvorum settings`, and try again",
                current.history_ms
            )));
        }
        changes.push(Setting::HistoryMs(ms));
    }
    Ok(changes)
}

fn is_upgrading(api: &MemberApi) -> bool {
    let (configuration, cluster) = api.membership();
    let upgrade = Upgrade::new(&cluster, &configuration);
    // This member may not have published its version yet.
    upgrade.level < upgrade.target.max(FEATURE_LEVEL)
}

fn response(api: &MemberApi) -> SettingsResponse {
    let settings = api.handle.state().cluster().settings;
    SettingsResponse {
        settings: Some(SharedSettings {
            history_ms: Some(settings.history_ms),
            key_bytes_max: Some(settings.key_bytes_max),
        }),
        member: api.handle.identity().name.clone(),
        ignored: Some(api.ignored_settings(&settings)),
        compacts_as_etcd: api.options.etcd.compaction.is_some(),
        is_standby: api.handle.state().is_following(),
        is_upgrading: is_upgrading(api),
        quotas: Some(api.conditions().quota_status()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(current_ms: u64, wanted_ms: u64, shortens_history_ms: Option<u64>) -> bool {
        let current = Settings {
            history_ms: current_ms,
            ..Settings::default()
        };
        let settings = Some(SharedSettings {
            history_ms: Some(wanted_ms),
            key_bytes_max: None,
        });
        changes(
            current,
            &SetSettingsRequest {
                settings,
                shortens_history_ms,
                quotas: None,
            },
        )
        .is_ok()
    }

    #[test]
    fn shorter_history_needs_consent_to_the_current_value() {
        assert!(is_accepted(10, 20, None) && is_accepted(10, 0, None));
        assert!(!is_accepted(10, 5, None) && !is_accepted(0, 5, None));
        assert!(is_accepted(10, 5, Some(10)) && is_accepted(0, 5, Some(0)));
        assert!(!is_accepted(20, 5, Some(10)), "another operator has raised it");
        assert!(is_accepted(5, 5, Some(10)), "the request is repeated");
    }
}
