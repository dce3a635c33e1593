//! Corners that no script is needed for: what a core starts from, what stops it, its limits, its clock, its succession.

mod faults;
mod limits;
mod one;
mod repetition;
mod slow_disks;
mod starting;
mod succession;
mod time;
