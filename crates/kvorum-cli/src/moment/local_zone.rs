//! Whether the machine knows its time zone. The C library takes an unknown one for UTC, without an error.

use std::path::Path;

/// Where glibc, musl and macOS look for zones.
const DIRECTORIES: [&str; 3] = ["/usr/share/zoneinfo", "/share/zoneinfo", "/etc/zoneinfo"];
/// These are right even without a file.
const NAMES_OF_UTC: [&str; 7] = ["", "UTC", "UCT", "GMT", "Zulu", "Universal", "Greenwich"];
const SYSTEM_ZONE: &str = "/etc/localtime";

pub(super) fn check() -> Result<(), String> {
    let unknown = match std::env::var_os("TZ") {
        Some(name) => {
            let (name, directory) = (name.to_string_lossy(), std::env::var("TZDIR").unwrap_or_default());
            let is_known = match directory.as_str() {
                "" => is_known(&name, &DIRECTORIES),
                directory => is_known(&name, &[directory]),
            };
            (!is_known).then(|| format!("`{name}` of TZ"))
        }
        None => {
            let target = std::fs::read_link(SYSTEM_ZONE).ok();
            let missing =
                target.filter(|target| !Path::new(SYSTEM_ZONE).exists() && !target.ends_with("UTC"));
            missing.map(|target| format!("{} of {SYSTEM_ZONE}", target.display()))
        }
    };
    unknown.map_or(Ok(()), |zone| {
        Err(format!(
            "this machine does not know the time zone {zone}; correct it, install tzdata, or write the time with its \
             offset, like 2026-03-01T14:05:30+01:00"
        ))
    })
}

fn is_known(value: &str, directories: &[&str]) -> bool {
    let name = value.strip_prefix(':').unwrap_or(value);
    NAMES_OF_UTC.contains(&name.strip_prefix("Etc/").unwrap_or(name))
        || is_rule(name)
        || directories
            .iter()
            .any(|directory| Path::new(directory).join(name).is_file())
}

/// Whether the value begins as POSIX describes a zone without a file: `CET-1CEST` or `<+0530>-5:30`.
fn is_rule(value: &str) -> bool {
    let (name, offset) = match value.strip_prefix('<') {
        Some(quoted) => quoted.split_once('>').unwrap_or_default(),
        None => value.split_at(value.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(0)),
    };
    let digits = offset.strip_prefix(['+', '-']).unwrap_or(offset);
    name.len() >= 3 && digits.starts_with(|c: char| c.is_ascii_digit())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn zone_needs_a_file_or_a_rule() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("Europe")).unwrap();
        std::fs::write(dir.path().join("Europe/Berlin"), "TZif").unwrap();
        let is_known = |name| is_known(name, &[dir.path().to_str().unwrap()]);
        for name in [
            "",
            "UTC",
            "Etc/UTC",
            "Europe/Berlin",
            ":Europe/Berlin",
            "IST-5:30",
            "<+03>-3",
        ] {
            assert!(is_known(name), "{name}");
        }
        for name in [
            "Europe/Berln",
            "Europe",
            "CEST",
            "Etc/GMT+5",
            "+02:00",
            "/nowhere",
        ] {
            assert!(!is_known(name), "{name}");
        }
    }
}
