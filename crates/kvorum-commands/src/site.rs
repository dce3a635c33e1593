//! The state of a site as text and as JSON, for `status`, `promote` and `standby`.

use std::time::Duration;

use kvorum_api::member::site::site_name;
use kvorum_cli::advice;
use kvorum_cli::failure::Failure;
use kvorum_cli::moment::format_time;
use kvorum_client::proto::Reason;
use kvorum_client::proto::v1::{OtherSite, SiteRelation, SiteRole, SiteStatus};
use kvorum_model::units::format_duration;
use serde_json::{Value, json};

use crate::inspect::guard;
use crate::{ClientArgs, Output};

pub(crate) fn name(other: &OtherSite) -> String {
    site_name(other.id, &other.urls)
}

/// The site that takes the writes.
pub(crate) fn writer(site: &SiteStatus) -> String {
    let other = site.others.iter().find(|other| other.id == site.writer);
    other.map_or_else(|| site_name(site.writer, &[]), name)
}

/// The moment up to which a standby has all writes, and its age.
pub(crate) fn completeness(site: &SiteStatus) -> String {
    // The lag still grows after the wall clock has stepped back.
    let age_ms = site.now_ms.saturating_sub(site.complete_ms).max(site.lag_ms);
    let age = Duration::from_secs(age_ms.div_ceil(1000).max(1));
    format!("{}, {} ago", format_time(site.complete_ms), format_duration(age))
}

/// The state in a few lines.
pub(crate) fn describe(site: &SiteStatus) -> String {
    let (own, writer) = (format!("Site {:08x}", site.id), writer(site));
    match site.role() {
        SiteRole::None => "This cluster is no standby of kvorum, and has none.".to_owned(),
        SiteRole::Writer => {
            let warnings = site.others.iter().filter_map(|other| match other.relation() {
                SiteRelation::Replaced => Some(format!(
                    "\nThe former primary, {}, is not fenced yet.",
                    name(other)
                )),
                SiteRelation::Rival => Some(format!(
                    "\nSPLIT BRAIN: {} takes writes too; run `kvorum doctor`.",
                    name(other)
                )),
                _ => None,
            });
            format!("{own} takes the writes.{}", warnings.collect::<String>())
        }
        SiteRole::Sealed => format!("{own} has stopped its writes for a switchover to {writer}."),
        SiteRole::Fenced => format!(
            "{own} is FENCED: {writer} has replaced it.\n`kvorum standby changes` lists what that site lacks.",
        ),
        SiteRole::Standby => {
            let behind = match site.complete_ms {
                0 => "It still has its own data.".to_owned(),
                _ => format!("It has all writes before {}.", completeness(site)),
            };
            let state = match site.trouble.as_str() {
                trouble if site.is_stopped => format!("It has STOPPED copying: {trouble}.\n{behind}"),
                "" if site.awaits_snapshot => format!("It copies a snapshot. {behind}"),
                "" if site.equal_revision == 0 => behind,
                "" => format!(
                    "The lag is {} ms. The histories were equal at revision {}.",
                    site.lag_ms, site.equal_revision
                ),
                trouble => format!("It cannot copy at the moment: {trouble}.\n{behind}"),
            };
            format!("{own} is a standby of {writer}.\n{state}")
        }
    }
}

pub(crate) fn relation(other: &OtherSite) -> String {
    other
        .relation()
        .as_str_name()
        .trim_start_matches("SITE_RELATION_")
        .to_lowercase()
}

pub(crate) fn to_json(site: &SiteStatus) -> Value {
    let id = |id: u32| format!("{id:08x}");
    let other =
        |other: &OtherSite| json!({"id": id(other.id), "urls": other.urls, "relation": relation(other)});
    json!({
        "role": site.role().as_str_name().trim_start_matches("SITE_ROLE_").to_lowercase(),
        "id": id(site.id),
        "writer": id(site.writer),
        "others": site.others.iter().map(other).collect::<Value>(),
        "revision": site.revision,
        "complete_ms": site.complete_ms,
        "lag_ms": site.lag_ms,
        "equal_revision": site.equal_revision,
        "trouble": site.trouble,
        "is_stopped": site.is_stopped,
        "awaits_snapshot": site.awaits_snapshot,
        "branch": site.branch,
    })
}

pub(crate) fn print(args: &ClientArgs, site: &SiteStatus) -> Result<(), Failure> {
    let mut out = Output::start();
    match args.json() {
        true => out.json(&to_json(site))?,
        false => out.line(advice::text(&describe(site)).as_bytes())?,
    }
    out.end()
}

/// For `--if-writable`: a refusal because another site takes the writes is no failure. That site's changes arrive by copying.
pub(crate) fn unless_elsewhere(result: Result<(), Failure>, is_accepted: bool) -> Result<(), Failure> {
    match result {
        Err(refusal) if is_accepted && Reason::WritesElsewhere.is_in(&refusal.to_string()) => {
            eprintln!("nothing was changed: {}", advice::text(&refusal.to_string()));
            Ok(())
        }
        result => result,
    }
}

/// Says what a change costs, and fails unless the user accepts that.
pub(crate) async fn confirm(cost: &str, question: &str, is_accepted: bool) -> Result<(), Failure> {
    eprintln!("{}", advice::text(cost));
    if is_accepted {
        Ok(())
    } else if !guard::can_ask() {
        Err(Failure::usage(
            "nothing was changed, because there is no terminal to ask on; add --yes",
        ))
    } else if guard::ask(question).await? {
        Ok(())
    } else {
        Err(Failure::error("cancelled; nothing was changed"))
    }
}
