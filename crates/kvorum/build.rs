//! Compiles mimalloc with the settings of `src/allocator.c`, and shortens the start of the unoptimized program.
//!
//! `libmimalloc-sys` supplies the source. Its own build takes these settings only from `CFLAGS`, which a crate cannot set
//! for `cargo install`. No Rust code names that crate, so its library is not linked.

use std::env;
use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src/allocator.c");
    let mut build = cc::Build::new();
    build
        .file("src/allocator.c")
        .include(env::var("DEP_MIMALLOC_INCLUDE_DIR")?)
        .flag("-ftls-model=initial-exec")
        // mimalloc records when it was built, which the flags of some distributions forbid.
        .flag("-Wno-error=date-time")
        .warnings(false);
    // An allocator without optimization would slow down every test.
    if env::var("OPT_LEVEL")? == "0" {
        build.opt_level(1);
        link_at_fixed_address()?;
    }
    Ok(build.try_compile("kvorum_allocator")?)
}

/// The tests start the unoptimized program thousands of times. Its relocations would take a quarter of each start.
fn link_at_fixed_address() -> Result<(), env::VarError> {
    let is_static =
        env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static"));
    if env::var("TARGET")? == "x86_64-unknown-linux-gnu" && !is_static {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    Ok(())
}
