//! What holds without any option: a configured protection stays in force, a wrong answer that can be foreseen is prevented, and a
//! slip that a command notices destroys nothing. Each rule also has a test of the ordinary use that it must not break.

mod access;
mod backups;
mod bootstrap;
mod files;
mod ports;
mod slips;
