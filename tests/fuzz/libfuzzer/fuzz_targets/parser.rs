//! Fuzzes the target that `KVORUM_FUZZ_TARGET` names. One program serves all targets, so that kvorum is linked once.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use kvorum_fuzz::Target;

static TARGET: LazyLock<&Target> =
    LazyLock::new(|| kvorum_fuzz::selected().expect("KVORUM_FUZZ_TARGET names the target"));

/// With `KVORUM_FUZZ_CORPUS`, writes the examples of each target into a directory of its name there, and exits.
fn write_examples() {
    let Some(corpus) = std::env::var_os("KVORUM_FUZZ_CORPUS") else {
        return;
    };
    for target in kvorum_fuzz::targets() {
        let dir = Path::new(&corpus).join(target.name);
        std::fs::create_dir_all(&dir).expect("the corpus is writable");
        for (number, example) in (target.examples)().iter().enumerate() {
            std::fs::write(dir.join(format!("example-{number}")), example).expect("the corpus is writable");
        }
    }
    std::process::exit(0);
}

libfuzzer_sys::fuzz_target!(init: write_examples(), |input: &[u8]| {
    (TARGET.check)(input);
});
