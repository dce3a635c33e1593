//! One node between its inputs and effects.
#![allow(clippy::unwrap_used)]

mod cluster;
mod common;
mod deletions;
mod digests;
mod forwards;
mod founding;
mod idle;
mod join_tokens;
mod leases;
mod overload;
mod pacing;
mod slow_links;
mod upgrade;
