//! Numbers, sizes and values in text for people.

use kvorum_cli::escape;
use kvorum_cli::moment::format_time;
pub use kvorum_cli::permitted::RESTRICTED;
use kvorum_client::proto::v1::{MomentResponse, Version};
pub use kvorum_model::units::rounded_size as size;

use super::objects::Stored;

/// The bytes of a value that a line shows.
pub const PREVIEW_BYTES: usize = 60;

/// `1,234,567`.
pub fn number(number: u64) -> String {
    indicatif::HumanCount(number).to_string()
}

/// `1 key`, `2 keys`.
pub fn count(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

/// `42%`.
pub fn share(part: u64, whole: u64) -> String {
    format!("{:.0}%", (100.0 * part as f64 / whole.max(1) as f64).min(100.0))
}

/// `revision 41 (2026-03-01T14:05:30Z)`.
pub fn moment(moment: &MomentResponse) -> String {
    match moment.time_ms {
        0 => format!("revision {}", moment.revision),
        ms => format!("revision {} ({})", moment.revision, format_time(ms)),
    }
}

/// `below app/`, or `in the store` for the empty prefix.
pub fn below(prefix: &[u8]) -> String {
    match prefix {
        [] => "in the store".to_owned(),
        _ => format!("below {}", escape::key(prefix)),
    }
}

/// A part of a value on one line, with `…` where the value goes on. Characters that the cuts split are left out.
pub fn excerpt(mut part: &[u8], offset: u64, value_bytes: u64) -> String {
    let (is_cut_before, is_cut_after) = (offset > 0, offset + (part.len() as u64) < value_bytes);
    if is_cut_before {
        let continuations = part.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80);
        part = &part[continuations.count()..];
    }
    if is_cut_after && let Some(last) = part.utf8_chunks().last() {
        part = &part[..part.len() - last.invalid().len()];
    }
    let dots = |is_cut| if is_cut { "…" } else { "" };
    format!(
        "{}{}{}",
        dots(is_cut_before),
        escape::line(part),
        dots(is_cut_after)
    )
}

/// The value from `offset` on, as far as a line shows it; with its size if it is cut. Kubernetes' values are named instead.
pub fn preview(version: &Version, offset: usize) -> String {
    if let Some(stored) = Stored::of(&version.value) {
        return stored.summary(version.value_bytes);
    }
    let part = version.value.get(offset..).unwrap_or_default();
    let part = &part[..part.len().min(PREVIEW_BYTES)];
    let text = excerpt(part, offset as u64, version.value_bytes);
    match version.value_bytes {
        0 => "(empty)".to_owned(),
        bytes if bytes > part.len() as u64 => format!("{text} ({})", size(bytes)),
        _ => text,
    }
}

/// The version, if the key exists in it.
pub fn existing(version: &Option<Version>) -> Option<&Version> {
    version.as_ref().filter(|version| !version.deleted)
}

/// Whether the server has sent all of the value.
pub fn is_whole(version: &Version) -> bool {
    version.value.len() as u64 == version.value_bytes
}

/// How a key changes, on one line. Long values are shown from just before their first difference.
pub fn change(from: Option<&Version>, to: Option<&Version>) -> String {
    let (Some(from), Some(to)) = (from, to) else {
        return from.or(to).map(|only| preview(only, 0)).unwrap_or_default();
    };
    let lease = |version: &Version| match version.lease {
        0 => "none".to_owned(),
        id => format!("{id:016x}"),
    };
    let leases = match from.lease == to.lease {
        true => String::new(),
        false => format!(", lease {} -> {}", lease(from), lease(to)),
    };
    if from.value == to.value && is_whole(from) && is_whole(to) {
        return format!("{}{leases}", preview(to, 0));
    }
    let same = from
        .value
        .iter()
        .zip(&to.value)
        .take_while(|(a, b)| a == b)
        .count();
    if same == from.value.len().max(to.value.len()) {
        let (from, to, same) = (size(from.value_bytes), size(to.value_bytes), size(same as u64));
        return format!("({from}) -> ({to}), the first {same} are equal{leases}");
    }
    let offset = if same < PREVIEW_BYTES * 2 / 3 {
        0
    } else {
        same - PREVIEW_BYTES / 3
    };
    format!("{} -> {}{leases}", preview(from, offset), preview(to, offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(value: &str, lease: i64) -> Version {
        Version {
            value: value.to_owned().into(),
            value_bytes: value.len() as u64,
            lease,
            ..Default::default()
        }
    }

    #[test]
    fn sizes_have_about_three_digits() {
        let sizes = [0, 1023, 1536, 120 << 20, 3 << 40].map(size);
        assert_eq!(sizes, ["0B", "1023B", "1.5KiB", "120MiB", "3.0TiB"]);
    }

    #[test]
    fn an_excerpt_drops_split_characters() {
        assert_eq!(excerpt(&"éa\né".as_bytes()[1..5], 1, 6), r"…a\x0a…");
        assert_eq!(excerpt(b"\x80a\xc3", 0, 3), r"\x80a\xc3");
    }

    #[test]
    fn a_change_shows_the_part_that_differs() {
        let check = |from: Version, to: Version| change(Some(&from), Some(&to));
        assert_eq!(check(version("1", 0), version("", 0)), "1 -> (empty)");
        assert_eq!(
            check(version("v", 0), version("v", 10)),
            "v, lease none -> 000000000000000a"
        );
        let long = |end| version(&format!("{}{end}", "x".repeat(99)), 0);
        let context = "x".repeat(20);
        assert_eq!(
            check(long('a'), long('b')),
            format!("…{context}a (100B) -> …{context}b (100B)")
        );
        let cut = |value_bytes| Version {
            value_bytes,
            ..version("abc", 0)
        };
        assert_eq!(check(cut(10), cut(20)), "(10B) -> (20B), the first 3B are equal");
    }
}
