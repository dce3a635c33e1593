//! Runs simulated worlds; see `docs/internals/testing.md`.
//!
//! `KVORUM_SIM_SEED=n`: one world, its trace on standard output. Otherwise `KVORUM_SIM_SEEDS` worlds (20) from
//! `KVORUM_SIM_FIRST` on (1), each with `KVORUM_SIM_MINUTES` (1) of faults and up to `KVORUM_SIM_FOUNDERS_MAX` (5)
//! founders, on all processors. `KVORUM_SIM_BUG=name` plants a bug. `KVORUM_SIM_DISASTER` brings a majority back from old
//! copies. Those defaults belong to the kind `busy`; `KVORUM_SIM_KIND` chooses another, and `--kinds` lists them.

use std::process::ExitCode;

use kvorum_sim::Kind;

fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--kinds") {
        Kind::ALL.iter().for_each(|kind| println!("{}", kind.name()));
        return ExitCode::SUCCESS;
    }
    let kind = std::env::var("KVORUM_SIM_KIND").map_or(Kind::Busy, |name| {
        let named = Kind::ALL.iter().find(|kind| kind.name() == name);
        *named.unwrap_or_else(|| panic!("there is no kind {name}; --kinds lists them"))
    });
    let bug = std::env::var("KVORUM_SIM_BUG").ok().map(|name| {
        let named = |bug: &kvorum_sim::Bug| format!("{bug:?}") == name;
        kvorum_sim::Bug::ALL
            .into_iter()
            .find(named)
            .unwrap_or_else(|| panic!("there is no bug {name}"))
    });
    let plan = |seed| {
        let mut plan = kind.plan(seed);
        plan.bug = bug;
        plan.disaster |= std::env::var("KVORUM_SIM_DISASTER").is_ok();
        plan.founders = *plan.founders.start()..=number("KVORUM_SIM_FOUNDERS_MAX", *plan.founders.end());
        if let minutes @ 1.. = number("KVORUM_SIM_MINUTES", 0) {
            plan.duration = minutes * 60_000_000;
        }
        plan
    };
    if std::env::var("KVORUM_SIM_SEED").is_ok() {
        let seed = number("KVORUM_SIM_SEED", 0);
        let report = kind.run(&kvorum_sim::Plan {
            trace: true,
            ..plan(seed)
        });
        print!("{}", report.text.as_deref().unwrap_or_default());
        println!("{}", report.summary());
        return if report.failure.is_some() {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        };
    }
    let first = number("KVORUM_SIM_FIRST", 1);
    let seeds = first..first + number("KVORUM_SIM_SEEDS", 20);
    let reports = kind.run_all(&seeds.map(plan).collect::<Vec<_>>(), |report| {
        println!("{}", report.summary())
    });
    let mut marks = kvorum_sim::Marks::default();
    reports.iter().for_each(|report| marks.add(&report.marks));
    for &mark in kvorum_sim::Mark::ALL {
        println!("{:>8} {mark:?}", marks.count(mark));
    }
    let failed: Vec<u64> = reports
        .iter()
        .filter(|report| report.failure.is_some())
        .map(|report| report.seed)
        .collect();
    println!("{} worlds, failed: {failed:?}", reports.len());
    if failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
