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
fn a_status_has_a_line_for_people() {
    let mut status = StatusResponse::default();
    for present in [
        Condition::DiskFull.with("writes are refused"),
        Condition::OtherHistory.with("b: its terms differ"),
        Condition::Other.with("writes wait"),
        Condition::SiteFenced.with("it has no line"),
    ] {
        present.add_to(&mut status, Occasion::Checkup);
    }
    let lines = [
        "the disk is full: writes are refused",
        "another history is on b: its terms differ",
        "writes wait",
    ];
    assert_eq!(status.errors, lines);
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
        file("docs/reference/metrics.md").contains(&format!("---|\n{table}\n")),
        "docs/reference/metrics.md needs these rows:\n{table}"
    );

    let findings = file("docs/reference/doctor.md");
    for row in Condition::all().map(Condition::row) {
        assert!(findings.contains(&format!("`{}`", row.code)), "{row:?}");
    }
}
