//! Decisions of members about each other, without sockets, clocks or threads: which members there are and at which
//! addresses, whether one may connect, and when the answers of the others make this member stop.
//!
//! [`Links`] combines the parts. The server's peer connections use it, and so does the simulator. `hello` has the
//! messages of the handshake, and `acquaintance` checks them. `bootstrap_refusals` decides whether an initial member
//! may create the cluster. `addresses` and `dialer` decide where and when to try a peer. `outages` decides what to log
//! about unreachable peers. `verdicts` evaluates what the others say about this member. `transfers` limits the attempts
//! to send a snapshot, and `transfer_rate` their speed.

mod acquaintance;
mod addresses;
mod bootstrap_refusals;
mod dialer;
mod hello;
mod links;
mod outages;
mod transfer_rate;
mod transfers;
mod verdicts;

pub use addresses::are_same_addresses;
pub use bootstrap_refusals::BootstrapRefusals;
pub use dialer::{Backoff, Dialer, PATIENCE};
pub use hello::{Hello, PROTOCOL, Rejection, announcing};
pub use links::{Inquiry, Links, REMOVED_PEER_GRACE};
pub use outages::{Failure, Leaderless};
pub use transfer_rate::{Sent, TransferRate};
pub use transfers::Tries;
pub use verdicts::{Conclusion, Responder, Verdict};
