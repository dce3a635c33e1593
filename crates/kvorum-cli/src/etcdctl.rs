//! The parts of `etcdctl`'s output that run for each record. They are in this crate for the same reason as [`crate::records`].

// Only the `kvorum` program uses this crate, so docs are optional.
#![allow(missing_docs)]

pub mod go;
pub mod json;
mod writer;

pub use self::writer::Writer;
