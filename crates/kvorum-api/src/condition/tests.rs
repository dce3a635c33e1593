use super::*;

fn file(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn a_condition_arrives_whatever_its_words_are() {
    for condition in Condition::all() {
        let present = condition.with("the disk is full");
        let mut status = StatusResponse::default();
        present.clone().add_to(&mut status, Occasion::Checkup);
        assert_eq!(reported(&status), [present]);
    }
}

#[test]
fn the_lines_of_0_4_0_are_read_and_written() {
    for (condition, line) in [
        (Condition::DiskFull, "the disk is full: writes are refused"),
        (Condition::CutOff, "cut off from the majority: writes wait"),
        (
            Condition::OtherHistory,
            "another history is on b: its terms differ",
        ),
        (
            Condition::CorruptAlarm,
            "an alarm is active: CORRUPT refuses reads and writes",
        ),
        (
            Condition::DigestDiffers,
            "the digest at index 1024 differs from that of member b",
        ),
        (Condition::SetAside, "data was set aside in /data/set-aside-1"),
        (
            Condition::LowDisk,
            "a disk is nearly full: /data has 7 inodes left",
        ),
        (
            Condition::Other,
            "writes wait 300ms until a majority has them on disk",
        ),
    ] {
        let older = StatusResponse {
            errors: vec![line.to_owned()],
            ..StatusResponse::default()
        };
        let mut newer = StatusResponse::default();
        condition
            .reported_in(&older)
            .expect(line)
            .add_to(&mut newer, Occasion::Checkup);
        assert_eq!(newer.errors, older.errors);
    }
}

#[test]
fn each_alert_exists_and_selects_its_condition() {
    let rules = file("deploy/alerts.yaml");
    for row in Condition::all().map(Condition::row) {
        let Some(alert) = row.alert else {
            assert!(
                row.severity == Severity::Warning && row.refusing.is_none(),
                "{row:?}"
            );
            continue;
        };
        let (_, rule) = rules.split_once(&format!("- alert: {alert}\n")).expect(alert);
        let expression = rule.lines().next().unwrap();
        if expression.contains("kvorum_refusing") {
            assert!(
                expression
                    .split(['"', '|'])
                    .any(|state| Some(state) == row.refusing),
                "{row:?}"
            );
        }
    }
}

fn line_of_manual(condition: Condition) -> String {
    let row = condition.row();
    let cell = |check| if condition.fails(check) { "fails" } else { "" };
    let of_readyz = [Check::Corruption, Check::LocalRead, Check::LinearizableRead];
    let readyz = match of_readyz.into_iter().any(|check| condition.fails(check)) {
        true => "fails",
        false if condition.fails(Check::TrialRead) => "by its read",
        false => "",
    };
    let others = [Check::Grpc, Check::EtcdStatus, Check::Supervisor, Check::Status]
        .map(cell)
        .join(" | ");
    let (health, alert) = (cell(Check::Health), row.alert.unwrap_or_default());
    format!(
        "| `{}` | {health} | {readyz} | {others} | `{}` | {alert} |\n",
        row.name, row.code
    )
}

#[test]
fn the_manual_has_this_table() {
    let table: String = Condition::all().map(line_of_manual).collect();
    assert!(
        file("docs/metrics.md").contains(&format!("---|\n{table}\n")),
        "docs/metrics.md needs these rows:\n{table}"
    );

    let findings = file("docs/operations/doctor.md");
    for row in Condition::all().map(Condition::row) {
        assert!(findings.contains(&format!("`{}`", row.code)), "{row:?}");
    }
}
