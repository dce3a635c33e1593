//! Translates etcd's flags into kvorum's settings, and refuses contradictory and unsupported values.
//!
//! Errors have etcd's wording where etcd has the same error.

use std::path::PathBuf;
use std::time::Duration;

use kvorum_options::etcd::{Compaction, WATCH_PROGRESS_MIN, check_version};
use kvorum_options::{BCRYPT_COST_MAX, BCRYPT_COST_MIN, ELECTION_TIMEOUT_MAX, MemberOptions, Quota};

use super::flags::{GATES, Support};
use super::values::{Values, boolean, is_same, nanoseconds};
use super::{IsInitialized, cluster, tls};
use crate::settings::config::{LogFormat, LogOutput, ServeSettings, auth_token};

/// Default quota of the store, in bytes.
const QUOTA_BYTES: u64 = 2 << 30;
/// Recommended maximum of the quota, in bytes. As in etcd, a larger quota causes only a warning.
const QUOTA_BYTES_ADVISED: u64 = 8 << 30;
/// Recommended maximum of `--max-request-bytes`. As in etcd, a larger value causes only a warning.
const REQUEST_BYTES_ADVISED: u64 = 10 << 20;
/// The largest request that fits into one log entry, in bytes.
const REQUEST_BYTES_MAX: u64 = 16 << 20;
/// etcd's defaults for compaction: number of revisions removed per batch, and pause between batches.
const REMOVALS: (u64, Duration) = (1000, Duration::from_millis(10));
/// etcd's wording for deprecated flags.
const DEPRECATED: &str = "is deprecated in v3.6 and will be decommissioned in v3.7";
/// The valid bcrypt costs.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = BCRYPT_COST_MIN as u64..=BCRYPT_COST_MAX as u64;

/// The result of translating etcd's flags: everything needed to start a member.
#[derive(Debug)]
pub struct MemberPlan {
    /// The member's settings.
    pub settings: ServeSettings,
    /// Warnings, one line each.
    pub warnings: Vec<String>,
    /// Messages to log at startup, one line each.
    pub notes: Vec<String>,
    /// Stop the member when its standard input is closed.
    pub until_stdin_closes: bool,
}

/// Translates the values of etcd's flags into kvorum's settings. Settings that have no etcd flag come from `base`.
///
/// # Errors
/// Fails at the first invalid or unsupported value, or at flags that contradict each other. The message is one line.
pub fn plan(
    mut values: Values,
    base: ServeSettings,
    is_initialized: IsInitialized,
) -> Result<MemberPlan, String> {
    let mut plan = MemberPlan {
        settings: base,
        warnings: std::mem::take(&mut values.warnings),
        notes: std::mem::take(&mut values.notes),
        until_stdin_closes: values.is_set("until-stdin-closes"),
    };
    rename(&mut values, &mut plan.warnings)?;
    cluster::directories(&values, &mut plan.settings.serve, &mut plan.notes);
    if plan.settings.in_memory && !values.text("data-dir").is_empty() {
        return Err(
            "--data-dir names a data directory, but KVORUM_IN_MEMORY deletes the data at exit; remove one of them".to_owned(),
        );
    }
    let has_data = is_initialized(&plan.settings.serve.data_dir);
    refuse(&values, has_data, &mut plan.warnings)?;
    gates(&values, &mut plan.warnings)?;
    logging(&values, &mut plan)?;
    timing(&values, &mut plan.settings.serve)?;
    limits(&values, &mut plan)?;
    compaction(&values, &mut plan.settings.serve)?;
    watching(&values, &mut plan)?;
    auth(&values, &mut plan)?;
    let serve = &mut plan.settings.serve;
    serve.etcd.force_new_cluster = values.is_set("force-new-cluster");
    serve.compat.health_as_etcd = true;
    serve.compat.errors_as_text = true;
    // Nobody has chosen etcd's default, `*`, for the routes that etcd lacks.
    let origins = values.given("cors").map(|_| values.list("cors"));
    match origins.filter(|origins| !origins.is_empty()) {
        Some(origins) => serve.compat.cors = origins,
        None => serve.etcd.allows_any_origin = true,
    }
    serve.etcd.hosts = values.list("host-whitelist");
    serve.etcd.gateway = values.is_set("enable-grpc-gateway");
    serve.etcd.pre_vote = values.is_set("pre-vote");
    serve.etcd.strict_reconfiguration = values.is_set("strict-reconfig-check");
    serve.etcd.learners_max = usize::try_from(values.integer("max-learners")).unwrap_or(0);
    if let Some(version) = values.given("compat-version") {
        check_version(version).map_err(|error| error.to_string())?;
        serve.etcd.version = version.to_owned();
    }
    tls::translate(&values, serve, &mut plan.warnings)?;
    cluster::sockets(&values, serve)?;
    plan.settings.start.join = cluster::membership(&values, serve, has_data)?;
    plan.settings.choose_start_mode()?;
    Ok(plan)
}

/// Moves the values of deprecated flags to the flags and feature gates that replace them.
fn rename(values: &mut Values, warnings: &mut Vec<String>) -> Result<(), String> {
    let old: Vec<(&'static str, Support)> = values.all().map(|(flag, _)| (flag.name, flag.support)).collect();
    let given_gates = values.text("feature-gates").to_owned();
    for (name, support) in old {
        let new = match support {
            Support::Renamed(new) => new,
            Support::Gate(gate) => {
                let (text, place) = values.take(name).expect("it was given");
                let value = boolean(&text).expect("checked when it was given");
                let setting = format!("{gate}={value}");
                if given_gates.contains(gate) {
                    return Err(format!(
                        "cannot specify both flags: --{name}={value} and --feature-gates={given_gates} at the same \
                         time, please just use --feature-gates={setting}"
                    ));
                }
                let before = values.text("feature-gates").to_owned();
                let all = [before, setting.clone()].join(",");
                values.put("feature-gates", (all.trim_start_matches(',').to_owned(), place));
                warnings.push(format!(
                    "--{name} {DEPRECATED}. Use '--feature-gates={setting}' instead."
                ));
                continue;
            }
            _ => continue,
        };
        if values.given(new).is_some() {
            return Err(format!(
                "cannot set --{name} and --{new} at the same time, please use --{new} only"
            ));
        }
        let value = values.take(name).expect("it was given");
        values.put(new, value);
        warnings.push(format!("--{name} {DEPRECATED}. Use '--{new}' instead."));
    }
    Ok(())
}

/// Refuses unsupported flags, and warns about flags that have no effect. Flags with an empty or default value are not
/// checked.
fn refuse(values: &Values, has_data: bool, warnings: &mut Vec<String>) -> Result<(), String> {
    for (flag, text) in values.all() {
        if is_same(flag.kind, text, flag.default) || text.is_empty() {
            continue;
        }
        match flag.support {
            Support::Refused(_) if has_data => {
                warnings.push(format!(
                    "--{} has no effect: the data directory has data",
                    flag.name
                ));
            }
            Support::Refused(instead) => {
                return Err(format!("--{} is not yet supported: {instead}", flag.name));
            }
            Support::Ignored(why) => warnings.push(format!("--{} has no effect: {why}", flag.name)),
            _ => {}
        }
    }
    Ok(())
}

/// Checks the feature gates. Errors have the wording of Kubernetes' feature gate library, as in etcd.
fn gates(values: &Values, warnings: &mut Vec<String>) -> Result<(), String> {
    for part in values.list("feature-gates") {
        let (name, value) = part
            .split_once('=')
            .ok_or_else(|| format!("missing bool value for {part}"))?;
        let (name, text) = (name.trim(), value.trim());
        let value = boolean(text).ok_or_else(|| format!("invalid value of {name}={text}: parse error"))?;
        let (_, default, support) = GATES
            .iter()
            .find(|(known, ..)| *known == name)
            .ok_or_else(|| format!("unrecognized feature gate: {name}"))?;
        match support {
            _ if value == *default => {}
            Support::Refused(instead) => {
                return Err(format!(
                    "--feature-gates={name}={value} is not yet supported: {instead}"
                ));
            }
            Support::Ignored(why) => {
                warnings.push(format!("--feature-gates={name}={value} has no effect: {why}"));
            }
            _ => {}
        }
    }
    Ok(())
}

fn logging(values: &Values, plan: &mut MemberPlan) -> Result<(), String> {
    let log = &mut plan.settings.log;
    log.format = match values.text("log-format") {
        "json" | "" => LogFormat::Json,
        "console" => LogFormat::Text,
        other => {
            return Err(format!(
                "unknown log format: {other}, supported values json, console"
            ));
        }
    };
    log.level = match values.text("log-level") {
        "debug" => tracing::Level::DEBUG,
        "info" => tracing::Level::INFO,
        "warn" => tracing::Level::WARN,
        // kvorum has no level above `error`.
        "error" | "dpanic" | "panic" | "fatal" => tracing::Level::ERROR,
        other => return Err(format!("unknown level: {other:?}")),
    };
    let outputs = values.list("log-outputs");
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }
    log.outputs = outputs
        .iter()
        .map(|output| match output.as_str() {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => {
                plan.notes
                    .push("log-outputs: writing to stderr, which systemd forwards to the journal".to_owned());
                LogOutput::Stderr
            }
            path => LogOutput::File(PathBuf::from(path)),
        })
        .collect();
    log.outputs.dedup();
    if log.outputs.is_empty() {
        log.outputs.push(LogOutput::Stderr);
    }
    Ok(())
}

fn timing(values: &Values, serve: &mut MemberOptions) -> Result<(), String> {
    let heartbeat = values.number("heartbeat-interval");
    let election = values.number("election-timeout");
    let longest = ELECTION_TIMEOUT_MAX.as_millis() as u64;
    for (name, value) in [("heartbeat-interval", heartbeat), ("election-timeout", election)] {
        if value == 0 {
            return Err(format!("--{name} must be >0 (set to 0ms)"));
        }
    }
    if heartbeat.saturating_mul(5) > election {
        return Err(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > longest {
        return Err(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {longest}ms"
        ));
    }
    serve.raft.heartbeat_interval = Duration::from_millis(heartbeat);
    serve.raft.election_timeout = Duration::from_millis(election);
    Ok(())
}

fn limits(values: &Values, plan: &mut MemberPlan) -> Result<(), String> {
    let serve = &mut plan.settings.serve;
    let quota = match values.integer("quota-backend-bytes") {
        0 => QUOTA_BYTES,
        given => u64::try_from(given).unwrap_or(0),
    };
    if quota > QUOTA_BYTES_ADVISED {
        plan.warnings.push(format!(
            "quota exceeds the maximum value: --quota-backend-bytes={quota} is more than {QUOTA_BYTES_ADVISED}"
        ));
    }
    let small = |name: &str| usize::try_from(values.number(name)).unwrap_or(usize::MAX);
    serve.storage.quota = Quota {
        bytes: usize::try_from(quota).unwrap_or(usize::MAX),
        alarm_stays: true,
    };
    let request = values.number("max-request-bytes");
    if request > REQUEST_BYTES_MAX {
        plan.warnings.push(format!(
            "--max-request-bytes={request} is too large for one log entry: requests up to {REQUEST_BYTES_MAX} bytes are \
             accepted"
        ));
    } else if request > REQUEST_BYTES_ADVISED {
        plan.warnings.push(format!(
            "exceeded recommended request limit: --max-request-bytes={request} is more than {REQUEST_BYTES_ADVISED}"
        ));
    }
    serve.limits.request_bytes_max = request.min(REQUEST_BYTES_MAX) as usize;
    serve.etcd.txn_ops_max = small("max-txn-ops");
    let streams = values.number("max-concurrent-streams");
    serve.etcd.streams_max = u32::try_from(streams)
        .map_err(|_| format!("--max-concurrent-streams={streams} is more than {}", u32::MAX))?;
    let (interval, timeout) = (
        values.duration("grpc-keepalive-interval"),
        values.duration("grpc-keepalive-timeout"),
    );
    // As in etcd, 0 in either flag disables pings.
    let is_off = interval.is_zero() || timeout.is_zero();
    serve.etcd.ping_interval = if is_off { Duration::ZERO } else { interval };
    serve.etcd.ping_timeout = timeout;
    Ok(())
}

fn compaction(values: &Values, serve: &mut MemberOptions) -> Result<(), String> {
    let retention = match values.text("auto-compaction-retention") {
        "" => "0",
        retention => retention,
    };
    let invalid = || format!("error parsing CompactionRetention: time: invalid duration {retention:?}");
    let number = retention.parse::<u32>().ok();
    let nanoseconds = || {
        nanoseconds(retention)
            .and_then(|ns| u64::try_from(ns).ok())
            .ok_or_else(invalid)
    };
    serve.etcd.compaction = Some(match values.text("auto-compaction-mode") {
        "revision" => match number {
            Some(0) => Compaction::Off,
            Some(revisions) => Compaction::Revisions(revisions.into()),
            // As in etcd, revision mode reads a duration as its number of nanoseconds: `1ms` keeps 1,000,000 revisions.
            None => Compaction::Revisions(nanoseconds()?),
        },
        "periodic" => {
            let period = match number {
                Some(hours) => Duration::from_secs(3600 * u64::from(hours)),
                None => Duration::from_nanos(nanoseconds()?),
            };
            match period.is_zero() {
                true => Compaction::Off,
                false => Compaction::Periodic(period),
            }
        }
        "" => return Err("undefined auto-compaction-mode".to_owned()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    });
    serve.etcd.removals_per_second = removals_per_second(values)?;
    Ok(())
}

/// How many revisions compaction may remove per second: batch size divided by the pause between batches; at least 1.
fn removals_per_second(values: &Values) -> Result<u64, String> {
    let given = values.integer("compaction-batch-limit");
    let batch =
        u64::try_from(given).map_err(|_| format!("--compaction-batch-limit must be >=0 (set to {given})"))?;
    let batch = if batch == 0 { REMOVALS.0 } else { batch };
    let sleep = match values.duration("compaction-sleep-interval") {
        Duration::ZERO => REMOVALS.1,
        given => given,
    };
    let rate = (u128::from(batch) * 1_000_000_000).div_ceil(sleep.as_nanos());
    Ok(u64::try_from(rate).unwrap_or(u64::MAX))
}

fn watching(values: &Values, plan: &mut MemberPlan) -> Result<(), String> {
    let etcd = &mut plan.settings.serve.etcd;
    if let Some(given) = values.given("watch-progress-notify-interval") {
        let interval = values.duration("watch-progress-notify-interval");
        if interval.is_zero() {
            // As in etcd, 0 means the default.
        } else if interval < WATCH_PROGRESS_MIN {
            plan.warnings.push(format!(
                "adjusting watch progress notify interval to minimum period: {given} is less than \
                 {WATCH_PROGRESS_MIN:?}"
            ));
            etcd.watch_progress = WATCH_PROGRESS_MIN;
        } else {
            etcd.watch_progress = interval;
        }
    }
    etcd.slow_request = match values.duration("warning-unary-request-duration") {
        Duration::ZERO => Duration::from_millis(300),
        given => given,
    };
    etcd.rpc_durations = values.text("metrics") == "extensive";
    if values.duration("compact-hash-check-time").is_zero() {
        return Err(format!(
            "--compact-hash-check-time must be >0 (set to {})",
            values.text("compact-hash-check-time")
        ));
    }
    Ok(())
}

/// Sets the type and lifetime of authentication tokens, and the cost of password hashes.
fn auth(values: &Values, plan: &mut MemberPlan) -> Result<(), String> {
    let token = values.text("auth-token");
    // Parse `--auth-token` only if the token type is not `simple`. As in etcd, options after `simple` are ignored.
    if !matches!(token.split(',').next(), Some("simple" | "")) {
        let token = auth_token::read(token).map_err(|why| format!("--auth-token: {why}"))?;
        plan.settings.serve.auth_token = token;
    }
    let auth = &mut plan.settings.serve.auth;
    // As in etcd, 0 means the default.
    if let ttl_s @ 1.. = values.number("auth-token-ttl") {
        auth.token_ttl = Duration::from_secs(ttl_s);
    }
    let cost = values.number("bcrypt-cost");
    if BCRYPT_COSTS.contains(&cost) {
        auth.bcrypt_cost = u32::try_from(cost).expect("it is small");
    } else {
        plan.warnings.push(format!(
            "use default bcrypt-cost instead of the invalid given cost: {cost} is not in {BCRYPT_COSTS:?}"
        ));
    }
    Ok(())
}
