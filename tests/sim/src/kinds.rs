//! The kinds of worlds. A kind and a seed name one world.

use crate::filling;
use crate::incidents::Incident;
use crate::trials::Trial;
use crate::world::{Plan, Report, Script, run_in_parallel, run_with};

/// A kind of world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Fifteen seconds of faults and few clients. The seed draws one to seven members, their limits, and lasting slowness.
    Wide,
    /// A wide world with a minute of faults.
    Long,
    /// A wide world in which one survivor is forced to be a new cluster.
    Rescue,
    /// A minute of faults and many clients, on fast machines: [`Plan::new`].
    Busy,
    /// See [`Plan::upgrade`].
    Upgrade,
    /// See [`Plan::disaster`].
    Disaster,
    /// See [`Plan::keyed`]. Every sixteenth world lasts until the first keys have expired; cluster time lags behind its own.
    Keyed,
    /// See [`run_with_expiry`](crate::run_with_expiry).
    Expiry,
    /// See [`run_filling`](crate::run_filling).
    Filling,
    /// The seed chooses a [`Trial`].
    Trial,
    /// The seed chooses an [`Incident`].
    Incident,
}

impl Kind {
    /// All of them.
    pub const ALL: &[Kind] = &[
        Kind::Wide,
        Kind::Long,
        Kind::Rescue,
        Kind::Busy,
        Kind::Upgrade,
        Kind::Disaster,
        Kind::Expiry,
        Kind::Filling,
        Kind::Trial,
        Kind::Incident,
        Kind::Keyed,
    ];

    /// Its name in commands.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The usual plan of this kind.
    pub fn plan(self, seed: u64) -> Plan {
        let busy = Plan::new(seed);
        match self {
            Kind::Wide => Plan {
                founders: 1..=7,
                duration: 15_000_000,
                ..busy
            },
            Kind::Long => Plan {
                founders: 1..=7,
                ..busy
            },
            Kind::Rescue => Plan {
                founders: 2..=5,
                duration: 20_000_000,
                ..busy
            },
            Kind::Busy | Kind::Expiry => busy,
            Kind::Upgrade => Plan {
                upgrade: true,
                ..busy
            },
            Kind::Disaster => Plan {
                disaster: true,
                duration: 30_000_000,
                ..busy
            },
            Kind::Keyed => Plan {
                keyed: true,
                duration: if seed.is_multiple_of(16) {
                    900_000_000
                } else {
                    20_000_000
                },
                ..busy
            },
            Kind::Filling => filling::plan(seed),
            Kind::Trial => Trial::plan(seed),
            Kind::Incident => Incident::plan(seed),
        }
    }

    /// Runs one world, whose plan is derived from [`Kind::plan`].
    pub fn run(self, plan: &Plan) -> Report {
        let turn = plan.seed as usize;
        let script = match self {
            Kind::Wide | Kind::Long => Some(Script::Wide),
            Kind::Rescue => Some(Script::Rescue),
            Kind::Busy | Kind::Upgrade | Kind::Disaster | Kind::Keyed => None,
            Kind::Expiry => Some(Script::Expiry),
            Kind::Filling => Some(Script::Filling(None)),
            Kind::Trial => Some(Trial::ALL[turn % Trial::ALL.len()].script(plan.seed, false)),
            Kind::Incident => Some(Incident::ALL[turn % Incident::ALL.len()].script(false)),
        };
        run_with(plan, script)
    }

    /// Like [`run_all`](crate::run_all), for worlds of this kind.
    pub fn run_all(self, plans: &[Plan], each: impl Fn(&Report) + Sync) -> Vec<Report> {
        run_in_parallel(plans, |plan| {
            let report = self.run(plan);
            each(&report);
            report
        })
    }
}
