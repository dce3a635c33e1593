//! Whole clusters in one thread, on simulated clock, network, disk and randomness.
//!
//! A [`Plan`] names a seed; [`run`] plays the world that follows from it: one to seven whole replicas
//! ([`kvorum_node`]), each with a log on a simulated disk and the production state machine on a simulated store,
//! clients and watchers, and faults of all kinds. Then everything is healed, the members must agree within a
//! simulated minute, and what the clients and watchers saw goes to the checkers of [`kvorum_check`].
//!
//! The same seed gives the same trace, byte for byte: one queue of events ordered by time and number, one source
//! of randomness, no other clock, no threads, no iteration over hash maps. `docs/internals/testing.md` says how to run many
//! seeds and how to read one that failed.
//!
//! Rooms: `world` (phases, judgement), `env` (events, time, weather), `network`, `host` (a machine), `process` (what
//! a crash ends) with `storage`, `transfer`, `damage` and `log_rot`, `clients`, `lessees`
//! (leases), `watchers`, `nemesis` (faults, administration), `profile`
//! (what a seed draws), `truth` (what must hold between members at all times), `service` (that the cluster serves when it
//! can), `trials` (that one sick member does not slow it), `incidents` (that clients hardly notice a failure),
//! `callers` (that abandoned writes are not proposed), `filling` (that full disks recover) with `space`, `store` and `volume`,
//! `kinds` (all kinds of worlds), `limits`, `slowness` and `lanes` (what wide worlds add), `availability` (that clients get
//! answers beside a broken minority), `repeats` (that repetition is bounded), `rescue` (forced clusters),
//! `marks`, `bugs`, `trace`.

mod availability;
mod bugs;
mod callers;
mod clients;
mod connections;
mod damage;
mod describe;
mod disaster;
mod env;
mod filling;
mod host;
mod incidents;
mod keyed;
mod kinds;
mod lanes;
mod lessees;
mod limits;
mod log_rot;
mod marks;
mod memory;
mod nemesis;
mod network;
mod process;
mod profile;
mod repeats;
mod rescue;
mod service;
mod slowness;
mod space;
mod storage;
mod store;
mod strangers;
mod trace;
mod transfer;
mod trials;
mod truth;
mod volume;
mod watchers;
mod world;

pub use bugs::Bug;
pub use filling::{SpaceBug, run_filling};
pub use incidents::Incident;
pub use kinds::Kind;
pub use marks::{Mark, Marks};
pub use trials::Trial;
pub use world::{CONVERGENCE_MAX, Plan, Report, run, run_all, run_with_expiry};
