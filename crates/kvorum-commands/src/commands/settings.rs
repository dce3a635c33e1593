//! `settings`: shows and changes what all members of a cluster share.

mod quotas;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use kvorum_cli::advice;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::v1::moment_request::Moment;
use kvorum_client::proto::v1::{
    MomentRequest, QuotaChange, SetSettingsRequest, SettingsResponse, SharedSettings, SiteRole,
};
use kvorum_client::{Client, Code, Error};
use kvorum_model::units::{
    bare_duration_warning, format_duration, format_size, parse_duration_in, parse_size,
};
use serde_json::json;

use crate::inspect::{guard, words};
use crate::patience::{Patience, Setback};
use crate::table::aligned_left_from;
use crate::{ClientArgs, Output, TIMEOUT, run_client, site};

/// An upgrade may take a day to finish.
const UPGRADE_POLL: Duration = Duration::from_secs(2);

/// Show or change the settings that all members share
#[derive(Args)]
#[command(before_help = example(&["kvorum settings", "kvorum settings set history 7d"]))]
#[command(args_conflicts_with_subcommands = true)]
pub struct SettingsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand)]
enum Action {
    /// Change a setting while the cluster runs
    Set(SetArgs),
    /// Remove the quota or the soft quota of the cluster
    Unset(UnsetArgs),
}

#[derive(Args)]
struct SetArgs {
    /// The setting
    name: Name,
    /// Its new value, such as 7d or 16KiB
    value: String,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Args)]
struct UnsetArgs {
    /// The setting
    name: OptionalName,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Args)]
#[command(mut_arg("wait", |wait| {
    wait.hide_default_value(true).help("How long to wait for the cluster, and for the end of an upgrade")
}))]
struct ChangeArgs {
    /// Do not ask before shortening the history, or before a quota that refuses writes at once
    #[arg(short, long)]
    yes: bool,
    /// Succeed without a change if another site is the primary
    #[arg(long)]
    if_writable: bool,
    #[command(flatten)]
    patience: Option<Patience>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Name {
    /// How long old revisions are kept; 0: for ever
    History,
    /// Maximum length of a key; can only be raised, up to 32000 bytes
    KeyBytesMax,
    /// Size of the store at which all puts are refused, instead of the members' flags; 0: no limit
    Quota,
    /// Size of the store at which the prefix that fills it is refused; 0: none
    SoftQuota,
}

#[derive(Clone, Copy, ValueEnum)]
enum OptionalName {
    /// Let each member's flag count again
    Quota,
    /// Refuse no prefix before the quota is reached
    SoftQuota,
}

/// Runs `settings`.
///
/// # Errors
/// The value is invalid or refused, or the user does not confirm the change.
pub fn run(args: SettingsArgs) -> Result<(), Failure> {
    match args.action {
        None => run_client(args.client.clone(), async {
            print(&args.client, &args.client.client(TIMEOUT)?.settings().await?)
        }),
        Some(Action::Set(args)) => {
            let request = parse(args.name, &args.value).map_err(Failure::usage)?;
            run_client(args.change.client.clone(), set(args.change, request))
        }
        Some(Action::Unset(args)) => {
            run_client(args.change.client.clone(), set(args.change, unsetting(args.name)))
        }
    }
}

async fn set(args: ChangeArgs, mut request: SetSettingsRequest) -> Result<(), Failure> {
    let wanted = request.settings.unwrap_or_default();
    let client = args.client.client(TIMEOUT)?;
    let current = attempt(args.patience, async || {
        let current = changeable(&client, request).await;
        if args.patience.is_some() && matches!(current, Err(Setback::Waits(_))) {
            tokio::time::sleep(UPGRADE_POLL).await;
        }
        current
    })
    .await?;
    // Before the question, whose answer would not matter.
    if args.if_writable {
        let status = client.site_status().await?;
        if !matches!(status.role(), SiteRole::None | SiteRole::Writer) {
            eprintln!("nothing was changed: writes go to {}", site::writer(&status));
            return Ok(());
        }
    }
    if let Some(change) = &mut request.quotas {
        quotas::confirm(&current, change, args.yes).await?;
    }
    let current_ms = current.settings.unwrap_or_default().history_ms();
    if let Some(ms) = wanted
        .history_ms
        .filter(|ms| *ms != 0 && (current_ms == 0 || *ms < current_ms))
    {
        confirm_shorter(&client, current_ms, ms, args.yes).await?;
        request.shortens_history_ms = Some(current_ms);
    }
    let after = attempt(args.patience, async || Ok(client.set_settings(request).await?)).await?;
    if request.quotas.is_some() {
        quotas::note_alarm(&client).await;
    }
    print(&args.client, &after)
}

fn parse(name: Name, value: &str) -> Result<SetSettingsRequest, String> {
    let mut quotas: Option<QuotaChange> = None;
    let mut settings = SharedSettings::default();
    let value = value.trim();
    match name {
        Name::History => {
            // As for the flag --history.
            let history = parse_duration_in(value, "h")?;
            if let Some(warning) = bare_duration_warning(value, "h") {
                eprintln!("warning: {warning}");
            }
            // Rounded up, because 0 means for ever.
            settings.history_ms = Some(u64::try_from(history.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
        }
        Name::KeyBytesMax => settings.key_bytes_max = Some(parse_size(value)?),
        Name::Quota => quotas.get_or_insert_default().quota_bytes = Some(parse_size(value)?),
        Name::SoftQuota => quotas.get_or_insert_default().soft_quota_bytes = Some(parse_size(value)?),
    }
    Ok(SetSettingsRequest {
        settings: Some(settings),
        shortens_history_ms: None,
        quotas,
    })
}

fn unsetting(name: OptionalName) -> SetSettingsRequest {
    let mut change = QuotaChange::default();
    match name {
        OptionalName::Quota => change.unsets_quota = true,
        OptionalName::SoftQuota => change.soft_quota_bytes = Some(0),
    }
    SetSettingsRequest {
        quotas: Some(change),
        ..SetSettingsRequest::default()
    }
}

/// Makes one attempt, or with `--wait` as many as it takes.
async fn attempt<T>(
    patience: Option<Patience>,
    mut attempt: impl AsyncFnMut() -> Result<T, Setback>,
) -> Result<T, Failure> {
    match patience {
        Some(patience) => patience.repeat(attempt).await,
        None => attempt().await.map_err(|setback| match setback {
            Setback::Waits(why) => Failure::error(why),
            Setback::Failed(error) => error.into(),
        }),
    }
}

/// The current settings, unless an upgrade keeps them from becoming those of the request.
async fn changeable(client: &Client, request: SetSettingsRequest) -> Result<SettingsResponse, Setback> {
    let response = client.settings().await?;
    let current = response.settings.unwrap_or_default();
    let wanted = request.settings.unwrap_or_default();
    let after = SharedSettings {
        history_ms: wanted.history_ms.or(current.history_ms),
        key_bytes_max: wanted.key_bytes_max.or(current.key_bytes_max),
    };
    let changes_quotas = request
        .quotas
        .is_some_and(|change| quotas::is_change(&response, change));
    if response.is_upgrading && (after != current || changes_quotas) {
        let why = "cannot change settings while an upgrade is not finished; see `kvorum upgrade status`";
        return Err(Setback::Waits(why.to_owned()));
    }
    Ok(response)
}

/// Says what a shorter history discards, and fails unless the user accepts that.
async fn confirm_shorter(client: &Client, from_ms: u64, to_ms: u64, yes: bool) -> Result<(), Failure> {
    let moment = Some(Moment::AgoMs(to_ms));
    let loss = match client.inspect().moment(MomentRequest { moment }).await {
        Ok(kept) if kept.revision > kept.oldest_revision => format!(
            "This discards {} before {}: they can no longer be read, watched or undone.",
            words::count((kept.revision - kept.oldest_revision) as u64, "revision"),
            words::moment(&kept)
        ),
        // Revisions from an older version or from etcd have no time.
        Ok(_)
        | Err(Error::Rejected {
            code: Code::OutOfRange,
            ..
        }) => "No revision is known to be that old yet. Older ones can no longer be read, watched or undone."
            .to_owned(),
        Err(error) => return Err(error.into()),
    };
    eprintln!(
        "The history shrinks from {} to {}. {loss}",
        history(from_ms),
        history(to_ms)
    );
    if yes {
        Ok(())
    } else if !guard::can_ask() {
        Err(Failure::usage(
            "the history was not shortened, because there is no terminal to ask on; add --yes",
        ))
    } else if guard::ask("Shorten the history?").await? {
        Ok(())
    } else {
        Err(Failure::error("cancelled; nothing was changed"))
    }
}

fn history(ms: u64) -> String {
    match ms {
        0 => "0 (for ever)".to_owned(),
        ms => format_duration(Duration::from_millis(ms)),
    }
}

fn print(args: &ClientArgs, response: &SettingsResponse) -> Result<(), Failure> {
    let settings = response.settings.unwrap_or_default();
    let mut out = Output::start();
    if args.json() {
        out.json(&json!({
            "history_ms": settings.history_ms(),
            "key_bytes_max": settings.key_bytes_max(),
            "quota_bytes": response.quotas.and_then(|quotas| quotas.cluster_quota_bytes),
            "soft_quota_bytes": response.quotas.map(|quotas| quotas.soft_quota_bytes),
            "notes": notes(response),
        }))?;
        return out.end();
    }
    let rows = [
        ["NAME".to_owned(), "VALUE".to_owned()],
        ["history".to_owned(), history(settings.history_ms())],
        ["key-bytes-max".to_owned(), format_size(settings.key_bytes_max())],
    ];
    let rows = Vec::from_iter(rows.into_iter().chain(quotas::rows(response)).map(Vec::from));
    out.line(aligned_left_from(0, &rows).trim_end().as_bytes())?;
    for note in notes(response) {
        out.line(advice::text(&note).as_bytes())?;
    }
    out.end()
}

/// Where the values do not count, or differ from those of the member that has answered.
fn notes(response: &SettingsResponse) -> Vec<String> {
    let (member, ignored) = (&response.member, response.ignored.unwrap_or_default());
    let own = [
        ignored.history_ms.map(|ms| format!("history {}", history(ms))),
        ignored
            .key_bytes_max
            .map(|bytes| format!("key-bytes-max {}", format_size(bytes))),
        quotas::ignored(response),
    ];
    let mut notes: Vec<String> = (own.into_iter().flatten())
        .map(|own| format!("Member {member} was started with {own}, which has no effect."))
        .collect();
    if response.compacts_as_etcd {
        notes.push(format!(
            "Member {member} has etcd's flags. While such a member leads, --auto-compaction-retention counts instead of history."
        ));
    }
    if response.is_standby {
        notes.push(
            "The cluster is a standby. Until it is promoted, it compacts when its primary does.".to_owned(),
        );
    }
    if response.is_upgrading {
        notes.push(
            "Settings cannot change until the upgrade is finished: see `kvorum upgrade status`.".to_owned(),
        );
    }
    notes
}
