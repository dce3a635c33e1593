//! Tests of sick.
