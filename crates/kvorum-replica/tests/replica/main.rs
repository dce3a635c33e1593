//! One node between its inputs and effects.
#![allow(clippy::unwrap_used)]

mod cluster;
mod common;
mod deletions;
mod digests;
mod forcing;
mod forwards;
mod founding;
mod idle;
mod join_tokens;
mod leases;
mod overload;
mod pacing;
mod promotion;
mod removal;
mod slow_disks;
mod slow_links;
mod upgrade;
