//! Compiles mimalloc with the settings of `src/allocator.c`.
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
    }
    Ok(build.try_compile("kvorum_allocator")?)
}
