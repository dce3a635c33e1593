//! Shared code of the commands: options, output, progress, exit codes, locks, records, and parsers for text files and times.
//!
//! A release build optimizes this crate for size. The compiler then reuses the instances of generic functions that dependencies
//! have, even unoptimized ones, such as `next` of an iterator over bytes. So the loops over each byte of a value use slice patterns.

// Commands may use the clock and threads, which `clippy.toml` disallows elsewhere.
#![allow(clippy::disallowed_methods)]

#[macro_use]
pub mod output;

pub mod advice;
pub mod args;
pub mod child;
pub mod concurrency;
pub mod context;
pub mod escape;
pub mod etcdctl;
pub mod failure;
pub mod help;
pub mod job;
pub mod member_settings;
pub mod moment;
pub mod new_file;
pub mod outage;
pub mod password;
pub mod permitted;
pub mod print;
pub mod progress;
pub mod records;
pub mod scratch;
pub mod stdin;
pub mod text;
pub mod token;
pub mod txn;
