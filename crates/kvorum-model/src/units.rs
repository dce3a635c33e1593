//! Parsers and formatters for durations, sizes and booleans. Settings, commands and the HTTP API share them.
//!
//! `deploy/helm/kvorum/files/setting-forms.yaml` repeats the forms as patterns.

use std::ops::RangeInclusive;
use std::time::Duration;

/// In microseconds, ascending.
const DURATION_UNITS: [(&str, u64); 7] = [
    ("us", 1),
    ("ms", 1_000),
    ("s", 1_000_000),
    ("m", 60_000_000),
    ("h", 3_600_000_000),
    ("d", 86_400_000_000),
    ("w", 604_800_000_000),
];
const BINARY_UNITS: [(&str, u64); 5] = [
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];
/// The first letters of the units of size, ascending.
const SIZE_PREFIXES: &str = "kmgtp";
/// A lower number without a unit more likely means megabytes or gigabytes.
const BARE_BYTES_MIN: u64 = 1000;

/// Parses a duration such as `750ms`, `1.5s`, `1h30m` or `30 days`, with a resolution of microseconds. A number without a
/// unit means seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_duration_in(text, "s")
}

/// Like [`parse_duration`], but a number without a unit has the unit `unit`, such as `ms`.
pub fn parse_duration_in(text: &str, unit: &str) -> Result<Duration, String> {
    let unit = if text.chars().all(is_of_number) { unit } else { "" };
    let micros = micros(&format!("{text}{unit}"));
    micros.map(Duration::from_micros).ok_or_else(|| {
        format!(
            "`{text}` is not a duration; write a number and a unit (us, ms, s, m, h, d, w), for example 750ms"
        )
    })
}

/// Parses a long period, whose number could as well mean days, hours or seconds. Only 0 needs no unit.
pub fn parse_duration_with_unit(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    match duration.is_zero() || text.contains(char::is_alphabetic) {
        true => Ok(duration),
        false => Err(format!(
            "`{text}` has no unit; write {text}d for days, or {text}h for hours"
        )),
    }
}

/// The microseconds of a unit of time, such as `d` or `days`. Months and years are missing, because their lengths vary.
pub fn unit_micros(unit: &str) -> Option<u64> {
    let symbol = match unit {
        "sec" | "secs" | "second" | "seconds" => "s",
        "min" | "mins" | "minute" | "minutes" => "m",
        "hr" | "hrs" | "hour" | "hours" => "h",
        "day" | "days" => "d",
        "week" | "weeks" => "w",
        other => other,
    };
    let (_, micros) = DURATION_UNITS.iter().find(|(known, _)| *known == symbol)?;
    Some(*micros)
}

/// A warning if `text` has no unit, and its author may have meant another one than `unit`: `h`, `s` or `ms`.
pub fn bare_duration_warning(text: &str, unit: &str) -> Option<String> {
    let number: f64 = text.chars().all(is_of_number).then(|| text.parse().ok())??;
    let (name, other) = match unit {
        _ if number <= 0.0 => return None,
        "h" => ("hours", "d"),
        "s" if number >= 1000.0 => ("seconds", "ms"),
        "ms" if number < 10.0 => ("milliseconds", "s"),
        _ => return None,
    };
    Some(format!(
        "`{text}` has no unit and means {name}; write {text}{unit}, or for example {text}{other}"
    ))
}

/// Parses a duration that must be a whole number of seconds within `range`, such as `90` or `1m30s`.
pub fn parse_seconds(text: &str, range: RangeInclusive<i64>) -> Result<i64, String> {
    let duration = parse_duration(text.strip_prefix('+').unwrap_or(text))?;
    match i64::try_from(duration.as_secs()) {
        Ok(seconds) if duration.subsec_nanos() == 0 && range.contains(&seconds) => Ok(seconds),
        _ => Err(format!(
            "`{text}` is not a whole number of seconds from {} to {}",
            range.start(),
            range.end()
        )),
    }
}

/// Parses `true` or `false` in any letter case, and the short forms of Go's programs: `t`, `f`, `1` and `0`.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(format!("`{text}` is not a boolean: write true or false")),
    }
}

/// Parses a size, and rounds it down to whole bytes. Takes `64MiB` and `1.5 GB` in any letter case, Kubernetes' `8Gi` and `8G`,
/// and a number of bytes that is 0 or at least 1000.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = text.split_at(text.find(|c| !is_of_number(c)).unwrap_or(text.len()));
    let bytes = match unit {
        "" => number
            .parse()
            .ok()
            .filter(|bytes| *bytes == 0 || *bytes >= BARE_BYTES_MIN),
        unit => size_factor(unit.strip_prefix(' ').unwrap_or(unit))
            .and_then(|factor| scale(number, factor))
            // 0 turns many limits off.
            .filter(|bytes| bytes.is_exact || bytes.whole > 0)
            .map(|bytes| bytes.whole),
    };
    bytes.ok_or_else(|| {
        format!("`{text}` is not a size; write a number and a unit (B, KiB, MiB, GiB, KB, MB, GB), for example 64MiB")
    })
}

/// The bytes of a unit.
fn size_factor(unit: &str) -> Option<u64> {
    // `512m` is half a byte in Kubernetes, and 512 MiB in Docker.
    if matches!(unit, "m" | "g" | "t" | "p") {
        return None;
    }
    let unit = unit.to_ascii_lowercase();
    if unit == "b" {
        return Some(1);
    }
    let mut letters = unit.chars();
    let power = SIZE_PREFIXES.find(letters.next()?)? as u32 + 1;
    match letters.as_str() {
        "" | "b" => Some(1000u64.pow(power)),
        "i" | "ib" => Some(1024u64.pow(power)),
        _ => None,
    }
}

/// Formats a duration so that [`parse_duration`] can parse it, with a resolution of microseconds.
pub fn format_duration(duration: Duration) -> String {
    let mut rest = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    if rest == 0 {
        return "0".to_owned();
    }
    let mut text = String::new();
    // `30d` is easier to read than `4w2d`.
    for (unit, micros) in DURATION_UNITS.iter().rev().filter(|(unit, _)| *unit != "w") {
        if rest >= *micros {
            text.push_str(&format!("{}{unit}", rest / micros));
            rest %= micros;
        }
    }
    text
}

/// Formats a size in the largest binary unit that divides it evenly. [`parse_size`] accepts the result.
pub fn format_size(bytes: u64) -> String {
    if bytes == 0 {
        return "0".to_owned();
    }
    let (unit, size) = BINARY_UNITS
        .iter()
        .rev()
        .find(|(_, size)| bytes.is_multiple_of(*size))
        .expect("one byte divides everything");
    format!("{}{unit}", bytes / size)
}

/// Formats a size in the largest binary unit that it reaches: `512B`, `1.5KiB`, `120MiB`.
pub fn rounded_size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let Some((unit, shift)) = units.into_iter().find(|(_, shift)| bytes >> shift > 0) else {
        return format!("{bytes}B");
    };
    let amount = bytes as f64 / (1u64 << shift) as f64;
    format!("{amount:.*}{unit}", usize::from(amount < 100.0))
}

fn is_of_number(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Parses numbers with units, such as `1h30m`. `None` if the text is malformed, or the result is no integer that fits.
fn micros(text: &str) -> Option<u64> {
    let mut total = 0u64;
    let mut rest = text;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_of_number(c))?);
        let tail = tail.strip_prefix(' ').unwrap_or(tail);
        let end = tail
            .find(|c: char| !c.is_ascii_alphabetic())
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let part = scale(number, unit_micros(unit)?).filter(|part| part.is_exact)?;
        total = total.checked_add(part.whole)?;
        rest = tail.strip_prefix(' ').unwrap_or(tail);
    }
    (!text.is_empty()).then_some(total)
}

/// The product of a decimal number and a unit.
struct Scaled {
    /// Rounded down.
    whole: u64,
    is_exact: bool,
}

/// `None` if the number is malformed, or the result exceeds `u64`.
fn scale(number: &str, factor: u64) -> Option<Scaled> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole = whole.parse::<u64>().ok()?.checked_mul(factor)?;
    let fraction = fraction.trim_end_matches('0');
    if fraction.is_empty() {
        return Some(Scaled {
            whole,
            is_exact: true,
        });
    }
    let divisor = u128::from(10u64.checked_pow(u32::try_from(fraction.len()).ok()?)?);
    let part = u128::from(fraction.parse::<u64>().ok()?) * u128::from(factor);
    Some(Scaled {
        whole: whole.checked_add(u64::try_from(part / divisor).ok()?)?,
        is_exact: part.is_multiple_of(divisor),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        let check = |text: &str, micros: u64| {
            assert_eq!(parse_duration(text), Ok(Duration::from_micros(micros)), "{text}");
        };
        check("0", 0);
        check("250us", 250);
        check("750ms", 750_000);
        check("1.5s", 1_500_000);
        check("1h30m", 5_400_000_000);
        check("2d", 172_800_000_000);
        check("1w1d", 8 * 86_400_000_000);
        check("30 days", 30 * 86_400_000_000);
        check("1 hour 30min", 5_400_000_000);
        check("5", 5_000_000);
        check("1.5", 1_500_000);
        assert_eq!(parse_duration_in("750", "ms"), parse_duration("750ms"));
        assert_eq!(parse_duration_in("2s", "ms"), parse_duration("2"));
        for bad in [
            "",
            ".",
            "1m30",
            "s",
            "1M",
            "1 month",
            "1 0s",
            "-1s",
            "5S",
            "1.2.3s",
            "1x",
            "0.5us",
            ".5s",
            "999999999999d",
            "٣s",
        ] {
            let error = parse_duration(bad).unwrap_err();
            assert!(error.contains("for example 750ms"), "{bad}: {error}");
        }
    }

    #[test]
    fn seconds_are_whole_and_may_have_a_unit() {
        let seconds = |text| parse_seconds(text, 1..=3600).ok();
        assert_eq!(["90", "90s", "1m30s"].map(seconds), [Some(90); 3]);
        assert_eq!(["0", "1500ms", "2h", "-1"].map(seconds), [None; 4]);
    }

    #[test]
    fn bare_number_that_is_easily_misread_gets_a_warning() {
        for (text, unit) in [("7", "h"), ("5000", "s"), ("2", "ms")] {
            assert!(bare_duration_warning(text, unit).is_some(), "{text}");
        }
        for (text, unit) in [("7h", "h"), ("0", "h"), ("5", "s"), ("1000", "ms"), ("", "h")] {
            assert_eq!(bare_duration_warning(text, unit), None, "{text}");
        }
    }

    #[test]
    fn sizes() {
        let check = |text: &str, bytes: u64| assert_eq!(parse_size(text), Ok(bytes), "{text}");
        check("0", 0);
        check("100B", 100);
        check("64MiB", 64 << 20);
        check("1.5GB", 1_500_000_000);
        check("0.5KiB", 512);
        for text in ["8Gi", "8 GiB", "8gib", "8589934592"] {
            check(text, 8 << 30);
        }
        for text in ["8G", "8gb", "8 GB", "8000000k"] {
            check(text, 8_000_000_000);
        }
        check("3.2 MiB", 3_355_443);
        for bad in [
            "",
            "64",
            "512m",
            "8g",
            "8 ",
            "GiB",
            "8iB",
            "8Gé",
            "1KiB1B",
            "0.3B",
            "1000.5",
            "99999999999TiB",
        ] {
            let error = parse_size(bad).unwrap_err();
            assert!(error.contains("for example 64MiB"), "{bad}: {error}");
        }
    }

    #[test]
    fn sizes_have_a_decimal_below_a_hundred() {
        assert_eq!(rounded_size(0), "0B");
        assert_eq!(rounded_size(1023), "1023B");
        assert_eq!(rounded_size(1536), "1.5KiB");
        assert_eq!(rounded_size(120 << 20), "120MiB");
        assert_eq!(rounded_size(2 << 30), "2.0GiB");
        assert_eq!(rounded_size(u64::MAX), "16777216TiB");
    }

    #[test]
    fn what_is_printed_is_read_back() {
        for micros in [
            0,
            1,
            999,
            1_000,
            750_000,
            61_000_001,
            3_600_000_000,
            90_061_000_000,
        ] {
            let duration = Duration::from_micros(micros);
            assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
        assert_eq!(format_duration(Duration::from_millis(1500)), "1s500ms");
        for bytes in [0, 1, 1023, 1024, 1_572_864, 512 << 20, 3 << 40] {
            assert_eq!(parse_size(&format_size(bytes)), Ok(bytes));
        }
        assert_eq!(format_size(1_572_864), "1536KiB");
    }
}
