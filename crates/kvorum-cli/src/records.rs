//! Records as JSON and as files, and the commands `import` and `export`.
//!
//! They handle millions of records, so a release build optimizes this crate, and not `kvorum-commands`. Async
//! and generic code is compiled where it is used. The loops are therefore behind functions that are neither.

// Only the `kvorum` program uses this crate, so docs are optional. Doc comments on clap arguments become help texts.
#![allow(missing_docs)]

pub mod event;
pub mod export;
pub mod folder;
pub mod import;
pub mod leased;
pub mod record;
pub mod rehearsal;
pub mod tree;

type Running<T = ()> = std::pin::Pin<Box<dyn Future<Output = Result<T, crate::failure::Failure>>>>;
