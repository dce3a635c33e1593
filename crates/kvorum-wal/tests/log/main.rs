//! The log from outside, on simulated and real disks.
#![allow(clippy::unwrap_used)]

mod basic;
mod common;
mod crash_points;
mod faults;
mod full_disk;
mod others_bugs;
mod salvage;
