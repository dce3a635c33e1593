use std::io::Write;

/// Reports that the calling test cannot run on this machine. The test returns afterwards.
///
/// # Panics
/// If `KVORUM_TEST_NO_SKIP` is set, as it is in the gate.
pub fn skip(why: &str) {
    let is_allowed = std::env::var_os("KVORUM_TEST_NO_SKIP").is_none();
    assert!(
        is_allowed,
        "the test cannot run, and KVORUM_TEST_NO_SKIP is set: {why}"
    );
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: {why}\n", thread.name().unwrap_or("a test"));
    // The test harness would hide the output of `eprintln!`, because the test passes.
    std::io::stderr()
        .write_all(line.as_bytes())
        .expect("standard error is writable");
}
