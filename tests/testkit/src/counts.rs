//! The lengths of random tests. `docs/internals/testing.md` has the table of their environment variables.

/// Multiplies the usual number of seeds, rounds or steps of a random test by `KVORUM_TEST_SCALE`.
///
/// # Panics
/// If that variable is not a positive number.
pub fn scaled(usual: u64) -> u64 {
    let scale = number("KVORUM_TEST_SCALE").unwrap_or(1);
    assert!(scale > 0, "KVORUM_TEST_SCALE must be at least 1");
    usual * scale
}

/// The count of a random test that has a variable of its own: the exact value of `variable` if it is set, and otherwise
/// the [`scaled`] usual count.
///
/// # Panics
/// If one of the variables is not a number.
pub fn count_from(variable: &str, usual: u64) -> u64 {
    number(variable).unwrap_or_else(|| scaled(usual))
}

pub(crate) fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    match text.parse() {
        Ok(number) => Some(number),
        Err(error) => panic!("{variable}={text} is not a number: {error}"),
    }
}
