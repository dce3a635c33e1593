//! What the operator can do if a member is too full for a recovery, or its data is damaged.
//!
//! Advice that leads to another machine first stops this member, so that the command there cannot lead back here.

use kvorum_datadir::recovery::protocol::check_majority;
use kvorum_model::shell::word;
use kvorum_options::MemberOptions;

use super::survey::Survey;
use crate::recovery::message::{Data, Report};

/// `roomy` are the other members that have room, the host first. `source` is the data directory that the host was to read.
pub(super) fn without_room(survey: &Survey, full: &str, roomy: &[&Report], source: Option<&str>) -> String {
    let enlarge = "free up space there, or move its data directory to a larger disk";
    let names = roomy.iter().map(|report| report.standing.name.clone()).collect();
    let is_majority = check_majority(&survey.seats, &names, &[]).is_ok();
    let Some(other) = roomy.first().filter(|_| is_majority) else {
        return format!("{enlarge}, and run the command again");
    };

    let other = &other.standing.name;
    let steps = match source {
        _ if survey.reports[0].standing.name != full => "run the command again".to_owned(),
        None => format!("run the command on the machine of {other}"),
        Some(dir) => format!(
            "run `kvorum snapshot save --data-dir {} FILE` with a FILE on another disk, copy that to the machine of {other}, and \
             run `kvorum recover --from FILE` there",
            word(dir)
        ),
    };
    format!(
        "{enlarge}; or stop {full}, then {steps}; once the recovered cluster has the data that you need, start {full} with an \
         empty data directory"
    )
}

/// The advice if only the load has found the damage. While the member runs, the other machines send the operator here.
pub(super) fn of_damaged_host(options: &MemberOptions) -> String {
    let name = &options.name;
    format!(
        "{}; otherwise, name a backup or a snapshot with --from, or stop {name}, and run the command on the machine of another \
         member",
        with_damage(name, &options.data_dir.to_string_lossy())
    )
}

fn with_damage(name: &str, dir: &str) -> String {
    format!(
        "if only the log of {name} is damaged, stop {name}, and run `kvorum snapshot save --data-dir {} --store-only FILE` and \
         `kvorum recover --from FILE` on its machine, which may lose the latest writes",
        word(dir)
    )
}

/// The advice if neither a member nor the backup can be used.
pub(super) fn without_source(survey: &Survey) -> String {
    let usual = "name a backup or a snapshot with --from";
    match survey
        .reports
        .iter()
        .find(|report| matches!(report.data, Data::Unreadable(_)))
    {
        Some(damaged) => format!(
            "{usual}; {}",
            with_damage(&damaged.standing.name, &damaged.data_dir)
        ),
        None => usual.to_owned(),
    }
}
