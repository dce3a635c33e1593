//! The floor: the oldest release that may run beside this version, as a peer or as another site.
//!
//! It applies to the other binary, and never to the feature level of a cluster. A stopped cluster of any release starts with this version.

/// A release, in the two forms in which a binary names itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Its major and minor version.
    pub version: (u32, u32),
    /// The newest feature level that it runs.
    pub feature_level: u32,
}

/// The oldest release with which this version works.
pub const FLOOR: Release = Release {
    version: (0, 7),
    feature_level: 10,
};

/// Whether a binary that runs feature levels up to this one is too old. The level 0 is unknown, and passes.
pub fn excludes_level(feature_level: u32) -> bool {
    (1..FLOOR.feature_level).contains(&feature_level)
}

/// Whether a binary with this version, such as `0.6.0`, is too old. A text that is no version passes.
pub fn excludes_version(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|number| number.parse().ok());
    let version = numbers.next().zip(numbers.next());
    version.is_some_and(|version| version < FLOOR.version)
}

/// Why `member` is refused, and the way on.
pub fn refusal(member: &str) -> String {
    let (major, minor) = FLOOR.version;
    format!(
        "{member} runs a kvorum before {major}.{minor}.0, with which this version cannot work; upgrade through \
         {major}.{minor}.0, or stop all members first"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_binaries_that_are_known_to_be_older_are_excluded() {
        assert_eq!([1, 9].map(excludes_level), [true; 2]);
        assert_eq!([0, 10, 11].map(excludes_level), [false; 3]);
        assert_eq!(["0.1.0", "0.6.12"].map(excludes_version), [true; 2]);
        let passing = ["0.7.0", "0.10.0", "1.0.0", "0.8.0-rc.1", "", "0", "main"];
        assert_eq!(passing.map(excludes_version), [false; 7]);
    }
}
