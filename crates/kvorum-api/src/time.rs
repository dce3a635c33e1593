//! Formats times, and defines how often a member samples its activity.

use std::time::Duration;

use time::UtcDateTime;

/// The time that one sample covers.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// A Unix time in the format of RFC 3339, in UTC. A time after the year 9999 becomes the end of that year.
pub fn rfc_3339(seconds: u64) -> String {
    let time = UtcDateTime::from_unix_timestamp(seconds.try_into().unwrap_or(i64::MAX));
    let time = time.unwrap_or(UtcDateTime::MAX);
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.as_hms());
    format!(
        "{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z",
        month as u8
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_for_people() {
        let check = |seconds: u64, expected: &str| assert_eq!(rfc_3339(seconds), expected);
        check(0, "1970-01-01T00:00:00Z");
        check(951_782_399, "2000-02-28T23:59:59Z");
        check(951_782_400, "2000-02-29T00:00:00Z");
        check(1_709_251_199, "2024-02-29T23:59:59Z");
        check(1_709_251_200, "2024-03-01T00:00:00Z");
        check(1_767_225_599, "2025-12-31T23:59:59Z");
        check(u64::MAX, "9999-12-31T23:59:59Z");
        check(4_107_542_400, "2100-03-01T00:00:00Z");
    }
}
