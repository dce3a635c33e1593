//! Shortens the start of the unoptimized program.
//!
//! The tests start it thousands of times, and its relocations would take a quarter of each start.

use std::env;

fn main() -> Result<(), env::VarError> {
    println!("cargo::rerun-if-changed=build.rs");
    let is_static =
        env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static"));
    if env::var("OPT_LEVEL")? == "0" && env::var("TARGET")? == "x86_64-unknown-linux-gnu" && !is_static {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    Ok(())
}
