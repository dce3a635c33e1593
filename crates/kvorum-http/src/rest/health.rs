//! The health endpoints: `/health`, `/primary`, and etcd's `/livez` and `/readyz`.

use std::time::{SystemTime, UNIX_EPOCH};

use http::{Response, StatusCode};
use kvorum_api::condition::{Check, Condition, Present};
use kvorum_api::member::MemberApi;
use kvorum_api::member::primary::PROBE_TIMEOUT;
use kvorum_api::names::{alarm_name, leader_name, state_name};
use kvorum_api::port::http::Phase;
use kvorum_api::port::plain;
use kvorum_api::replica::local::StateError;
use kvorum_api::time::rfc_3339;
use kvorum_model::{Error, KeyRange, RangeRequest};
use kvorum_replica::Readiness;
use serde::Serialize;
use tonic::body::Body;

use crate::answers::json_response;
use crate::compat::dist_kv;

/// The response of `/health`. It combines the fields that clients of raft-kv-store and of etcd expect.
#[derive(Serialize)]
struct HealthBody {
    status: &'static str,
    state: &'static str,
    leader_id: String,
    timestamp: String,
    health: &'static str,
    reason: String,
}

/// Returns 200 while this member can serve a local read, even without a quorum. With the option `health_as_etcd`,
/// returns 200 only if a linearizable read succeeds and no alarm is active. Supports etcd's query parameters
/// `exclude=ALARM` and `serializable=true`.
pub(super) async fn health(api: &MemberApi, query: &str) -> Response<Body> {
    let query = parameters(query);
    let is_local = query.iter().find(|(name, _)| *name == "serializable") == Some(&("serializable", "true"));
    let status = api.handle.status();

    let is_excluded = |present: &Present| {
        let alarm = present.condition.row().alarm;
        alarm.is_some_and(|alarm| query.contains(&("exclude", alarm_name(alarm))))
    };
    let check = if is_local {
        Check::LocalHealth
    } else {
        Check::Health
    };
    let failing = api
        .conditions()
        .failing(check)
        .find(|present| !is_excluded(present));
    // With `serializable=true`, this is the liveness probe of many installers.
    let local = if is_local {
        store_works(api)
    } else {
        local_read(api)
    };
    let mut serves = local.is_ok();
    let mut failure = failing
        .map(health_reason)
        .or_else(|| local.err().map(|why| format!("RANGE ERROR:{why}")));
    if api.options.compat.health_as_etcd {
        if failure.is_none() && !is_local {
            let confirmed = linearizable_read(api).await;
            failure = confirmed.err().map(|why| format!("RANGE ERROR:{why}"));
        }
        serves = failure.is_none();
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let is_healthy = failure.is_none();
    match serves {
        true => api.metrics.health_successes.add_one(),
        false => api.metrics.health_failures.add_one(),
    }
    let body = HealthBody {
        status: if is_healthy { "healthy" } else { "degraded" },
        state: state_name(&status),
        leader_id: leader_name(&status, &api.handle.identity().founders),
        timestamp: rfc_3339(now.map_or(0, |since| since.as_secs())),
        health: if is_healthy { "true" } else { "false" },
        reason: failure.unwrap_or_default(),
    };
    let code = if serves {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    json_response(code, &body)
}

/// Returns 200 at a ready member of the primary, and otherwise 503 with the reason.
pub(super) async fn primary(api: &MemberApi) -> Response<Body> {
    match api.check_primary().await {
        Ok(()) => plain(200, "ok\n"),
        Err(why) => plain(503, format!("{why}\n")),
    }
}

/// The `reason` of `/health`, in etcd's words where it has some.
fn health_reason(Present { condition, detail }: Present) -> String {
    match (condition, condition.row().alarm) {
        (_, Some(alarm)) => format!("ALARM {}", alarm_name(alarm)),
        (Condition::NoLeader, _) => "RAFT NO LEADER".to_owned(),
        (Condition::StandbyStopped | Condition::SiteStopped, _) => format!("STANDBY STOPPED:{detail}"),
        (Condition::SiteFenced, _) => format!("SITE FENCED:{detail}"),
        _ => detail,
    }
}

/// Checks that this member serves local reads.
fn local_read(api: &MemberApi) -> Result<(), String> {
    if !api.handle.is_ready_for(Readiness::LocalOnly) {
        return Err(api.handle.why_not_ready());
    }
    store_works(api)
}

/// Reads one key of this member's own state. The result is not shown, so the member need not have caught up.
fn store_works(api: &MemberApi) -> Result<(), String> {
    passes(api, Check::LocalRead)?;
    let read = RangeRequest {
        range: KeyRange::point("health"),
        ..RangeRequest::default()
    };
    match api.handle.state().range(&read, usize::MAX) {
        // The CORRUPT alarm has its own health check, so a read refused because of that alarm is no failure here.
        Ok(_) | Err(StateError::Refused(Error::Corrupt)) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// The names and values of a query string.
fn parameters(query: &str) -> Vec<(&str, &str)> {
    let pairs = query.split('&');
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect()
}

/// etcd's health endpoints `/livez` and `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Livez,
    Readyz,
}

impl Probe {
    /// The names of the checks that this endpoint runs. `/livez` runs only a local check, so it needs no quorum.
    fn checks(self) -> &'static [&'static str] {
        match self {
            Probe::Livez => &["serializable_read"],
            Probe::Readyz => &[
                "data_corruption",
                "serializable_read",
                "linearizable_read",
                "non_learner",
            ],
        }
    }

    /// Runs the health checks. A non-empty `only` selects a single check by name. Responds with `ok`, or with 503 and
    /// one line per check. `?verbose` lists the checks on success, too. `?exclude=NAME` skips a check.
    pub(super) async fn answer(self, api: &MemberApi, only: &str, query: &str) -> Response<Body> {
        if !only.is_empty() && !self.checks().contains(&only) {
            return dist_kv::no_such_page();
        }
        if self == Probe::Readyz && *api.phase.borrow() > Phase::Serving {
            return plain(503, "this member is stopping\n");
        }
        let parameters = parameters(query);
        let is_excluded = |check: &str| parameters.contains(&("exclude", check));
        let is_verbose = parameters.iter().any(|(name, _)| *name == "verbose");
        let (mut lines, mut failed) = (String::new(), false);
        for check in self
            .checks()
            .iter()
            .filter(|check| only.is_empty() || only == **check)
        {
            if only.is_empty() && is_excluded(check) {
                continue;
            }
            let result = match self {
                // A restart ends no condition, and would make the rebuild of a damaged store begin again.
                Probe::Livez if passes(api, Check::LocalRead).is_err() => Ok(()),
                Probe::Livez => store_works(api),
                Probe::Readyz => perform(api, check).await,
            };
            let endpoint = if self == Probe::Livez { "livez" } else { "readyz" };
            api.metrics.note_health_check(endpoint, check, result.is_ok());
            match result {
                Ok(()) => lines.push_str(&format!("[+]{check} ok\n")),
                Err(why) => {
                    failed = true;
                    lines.push_str(&format!("[-]{check} failed: {why}\n"));
                }
            }
        }
        match (failed, is_verbose) {
            (true, _) => plain(503, format!("{lines}\n")),
            (false, true) => plain(200, format!("{lines}ok\n")),
            (false, false) => plain(200, "ok\n"),
        }
    }
}

/// Checks that a quorum confirms a read in time.
async fn linearizable_read(api: &MemberApi) -> Result<(), String> {
    passes(api, Check::LinearizableRead)?;
    let deadline = api.handle.deadline(Some(PROBE_TIMEOUT));
    let confirmed = api.handle.read_barrier(deadline).await;
    confirmed.map_err(|error| error.to_string())
}

/// Fails with the first condition that fails a check of `/readyz`.
fn passes(api: &MemberApi, check: Check) -> Result<(), String> {
    let Some(Present { condition, detail }) = api.conditions().failing(check).next() else {
        return Ok(());
    };
    Err(match (condition, condition.row().alarm) {
        (_, Some(alarm)) => format!("alarm activated: {}", alarm_name(alarm)),
        (Condition::StandbyStopped, _) => format!("stopped copying etcd: {detail}"),
        (Condition::SiteFenced, _) => format!("this site is fenced: {detail}"),
        _ => detail,
    })
}

async fn perform(api: &MemberApi, check: &str) -> Result<(), String> {
    let status = api.handle.status();
    match check {
        "serializable_read" => passes(api, Check::LocalRead).and_then(|()| local_read(api)),
        "linearizable_read" => linearizable_read(api).await,
        "data_corruption" => passes(api, Check::Corruption),
        "non_learner" if status.configuration.is_voter(status.id) => Ok(()),
        "non_learner" => Err("not supported for learner".to_owned()),
        _ => unreachable!("`Probe::checks` lists only the checks above"),
    }
}
