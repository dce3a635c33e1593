//! Moments in the history of the store: how people write them, and their revisions.

use std::time::Duration;

use kvorum_client::proto::v1::{MomentRequest, MomentResponse, moment_request};
use kvorum_client::{Code, Error, Inspect};
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{Date, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset};

use crate::failure::Failure;
use crate::units::parse_duration;

/// The forms of a moment, for the help of commands.
pub const HELP: &str = "A MOMENT is a revision (41), a time ago ('10 minutes ago', 10m), a local time (14:05, \
                        '2026-03-01 14:05:30'), or a time with its zone (2026-03-01T14:05:30Z).";

/// A time may be this far ahead of the member's clock, because it may come from another clock.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// A revision or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// At least 1.
    Revision(i64),
    /// A Unix time in ms.
    Time(u64),
    /// This many ms before the member's present time.
    Ago(u64),
}

/// The offset of a time zone at an instant.
type Zone = fn(OffsetDateTime) -> Option<UtcOffset>;

fn local_zone(instant: OffsetDateTime) -> Option<UtcOffset> {
    UtcOffset::local_offset_at(instant).ok()
}

/// Parses one of the forms of [`HELP`].
///
/// # Errors
/// The text has none of them, or it is a local time that a change of the clocks skips or repeats.
pub fn parse(text: &str) -> Result<Moment, String> {
    parse_in(text.trim(), OffsetDateTime::now_utc(), local_zone)
}

fn parse_in(text: &str, now: OffsetDateTime, zone: Zone) -> Result<Moment, String> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let revision = text.parse().ok().filter(|revision| *revision > 0);
        return revision
            .map(Moment::Revision)
            .ok_or_else(|| format!("a revision is a number from 1 to {}", i64::MAX));
    }
    if let Some(ago) = ago(&text.to_ascii_lowercase()) {
        return Ok(Moment::Ago(ago.as_millis() as u64));
    }
    let instant = match (OffsetDateTime::parse(text, &Rfc3339), wall_clock(text, now, zone)) {
        (Ok(instant), _) => instant,
        (Err(_), Some(local)) => in_zone(local, zone)?,
        (Err(_), None) => {
            let forms = "41, '10 minutes ago', 10m, 14:05, '2026-03-01 14:05:30' or 2026-03-01T14:05:30Z";
            return Err(format!("not a revision or a time; write for example {forms}"));
        }
    };
    let ms = u64::try_from(instant.unix_timestamp_nanos() / 1_000_000).ok();
    ms.filter(|ms| *ms > 0)
        .map(Moment::Time)
        .ok_or_else(|| "the time is not after 1970".to_owned())
}

/// `now`, `10m`, `1h30m ago`, `an hour ago`, `1 hour 30 minutes ago`.
fn ago(text: &str) -> Option<Duration> {
    if text == "now" {
        return Some(Duration::ZERO);
    }
    let mut compact = String::new();
    let mut rest = text.strip_suffix(" ago").unwrap_or(text).trim_end();
    while let Some(first) = rest.chars().next() {
        let is_word = first.is_ascii_alphabetic();
        let end = rest.find(|c: char| c == ' ' || c.is_ascii_alphabetic() != is_word);
        let (token, tail) = rest.split_at(end.unwrap_or(rest.len()));
        let token = match token {
            "a" | "an" => "1",
            "second" | "seconds" | "sec" | "secs" => "s",
            "minute" | "minutes" | "min" | "mins" => "m",
            "hour" | "hours" => "h",
            "day" | "days" => "d",
            token => token,
        };
        // Numbers and units take turns: `1 0m` is not `10m`, and `1 min sec` is not `1ms`.
        let is_unit = |text: &str| text.ends_with(|c: char| c.is_ascii_alphabetic());
        if !compact.is_empty() && is_unit(&compact) == is_unit(token) {
            return None;
        }
        compact.push_str(token);
        rest = tail.trim_start_matches(' ');
    }
    // Without a unit, `parse_duration` would assume seconds.
    let has_unit = compact.ends_with(|c: char| c.is_ascii_alphabetic());
    parse_duration(&compact).ok().filter(|_| has_unit)
}

/// `2026-03-01 14:05`, or `14:05`; both also with seconds.
fn wall_clock(text: &str, now: OffsetDateTime, zone: Zone) -> Option<PrimitiveDateTime> {
    let time = |text| {
        let format = format_description!(
            "[hour padding:none]:[minute][optional [:[second][optional [.[subsecond]]]]]"
        );
        Time::parse(text, format).ok()
    };
    if let Some((date, rest)) = text.split_once([' ', 'T']) {
        let date = Date::parse(date, format_description!("[year]-[month]-[day]")).ok()?;
        return Some(date.with_time(time(rest)?));
    }
    let (time, now) = (time(text)?, now.checked_to_offset(zone(now)?)?);
    // Soon after midnight, 23:55 means yesterday. A time that is a little ahead is a mistake, and must not mean yesterday.
    let date = match time - now.time() > time::Duration::hours(12) {
        true => now.date().previous_day()?,
        false => now.date(),
    };
    Some(date.with_time(time))
}

/// The instant at which the clocks of the zone show `local`.
fn in_zone(local: PrimitiveDateTime, zone: Zone) -> Result<OffsetDateTime, String> {
    // The offset is that of the day before or of the day after.
    let instants = [-1, 1].map(|days| {
        let offset = zone(local.checked_add(time::Duration::days(days))?.assume_utc())?;
        let instant = local.assume_offset(offset);
        (zone(instant)? == offset).then_some(instant)
    });
    let why = match instants {
        [Some(early), Some(late)] if early != late => {
            "this local time occurs twice, because the clocks go back"
        }
        [Some(instant), _] | [_, Some(instant)] => return Ok(instant),
        [None, None] => "this time does not exist in the local time zone",
    };
    Err(format!(
        "{why}; write it with its zone, like 2026-03-01T14:05:30+01:00"
    ))
}

/// A Unix time in ms as RFC 3339, in the local zone and in whole seconds. `-` if it is 0, which means unknown.
pub fn format_time(ms: u64) -> String {
    let instant = OffsetDateTime::from_unix_timestamp((ms / 1000) as i64).ok();
    let text = instant.filter(|_| ms > 0).and_then(|instant| {
        let local = local_zone(instant).and_then(|offset| instant.checked_to_offset(offset));
        let local = local.and_then(|local| local.format(&Rfc3339).ok());
        local.or_else(|| instant.format(&Rfc3339).ok())
    });
    text.unwrap_or_else(|| "-".to_owned())
}

/// Finds the revisions of a command's moments. All relative times count from the same instant.
#[derive(Debug)]
pub struct Resolver {
    inspect: Inspect,
    /// The member's clock at the first answer.
    now_ms: Option<u64>,
}

impl Resolver {
    /// A resolver that asks through `inspect`.
    pub fn new(inspect: Inspect) -> Self {
        Resolver {
            inspect,
            now_ms: None,
        }
    }

    /// The revision of the moment, with its time. `flag` names the moment in errors.
    ///
    /// # Errors
    /// The moment is in the future or before the kept history, or the request fails.
    pub async fn resolve(&mut self, flag: &str, moment: Moment) -> Result<MomentResponse, Failure> {
        let asked = match (moment, self.now_ms) {
            (Moment::Revision(revision), _) => moment_request::Moment::Revision(revision),
            (Moment::Time(ms), _) => moment_request::Moment::TimeMs(ms),
            (Moment::Ago(ms), None) => moment_request::Moment::AgoMs(ms),
            (Moment::Ago(ms), Some(now)) => moment_request::Moment::TimeMs(now.saturating_sub(ms).max(1)),
        };
        let answer = self.inspect.moment(MomentRequest { moment: Some(asked) }).await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => return Err(self.explain(moment, error).await.context(flag)),
        };
        self.now_ms.get_or_insert(answer.now_ms);
        match moment {
            Moment::Time(ms) if ms > answer.now_ms.saturating_add(CLOCK_TOLERANCE_MS) => {
                Err(Failure::error(format!(
                    "{flag}: {} is in the future: the member's clock shows {}",
                    format_time(ms),
                    format_time(answer.now_ms)
                )))
            }
            _ => Ok(answer),
        }
    }

    /// The server's error for a future revision is etcd's, and does not name the newest one.
    async fn explain(&self, moment: Moment, error: Error) -> Failure {
        if let (
            Moment::Revision(revision),
            Error::Rejected {
                code: Code::OutOfRange,
                ..
            },
        ) = (moment, &error)
            && let Ok(newest) = self.inspect.moment(MomentRequest::default()).await
            && revision > newest.revision
        {
            let newest = newest.revision;
            return Failure::error(format!(
                "revision {revision} is in the future: the newest is {newest}"
            ));
        }
        error.into()
    }
}

/// The revision of `--at`; `None` without it. A revision needs no request, so it also works with etcd.
///
/// # Errors
/// As [`Resolver::resolve`].
pub async fn revision_at(inspect: Inspect, at: Option<Moment>) -> Result<Option<i64>, Failure> {
    Ok(match at {
        None => None,
        Some(Moment::Revision(revision)) => Some(revision),
        Some(time) => {
            let found = Resolver::new(inspect).resolve("--at", time).await?;
            // Revision 1 is the empty store.
            if found.revision <= 1 && found.newest_revision > 1 {
                eprintln!("--at: this time is before the first write, when the store was empty");
            }
            Some(found.revision)
        }
    })
}

#[cfg(test)]
mod tests {
    use time::macros::{datetime, offset};

    use super::*;

    fn berlin(instant: OffsetDateTime) -> Option<UtcOffset> {
        let summer = datetime!(2026-03-29 1:00 UTC)..datetime!(2026-10-25 1:00 UTC);
        Some(if summer.contains(&instant) {
            offset!(+2)
        } else {
            offset!(+1)
        })
    }

    /// Parses at 00:10 on 1 July in Berlin.
    fn parsed(text: &str) -> Result<Moment, String> {
        parse_in(text, datetime!(2026-06-30 22:10 UTC), berlin)
    }

    #[test]
    fn a_bare_number_is_a_revision_and_a_duration_is_a_time_ago() {
        assert_eq!(parsed("41"), Ok(Moment::Revision(41)));
        for (text, seconds) in [
            ("now", 0),
            ("10m", 600),
            ("10m ago", 600),
            ("10min", 600),
            ("10 Minutes ago", 600),
            ("an hour ago", 3600),
            ("1.5 hours ago", 5400),
            ("1 hour 30 minutes ago", 5400),
            ("2 days ago", 172_800),
        ] {
            assert_eq!(parsed(text), Ok(Moment::Ago(seconds * 1000)), "{text}");
        }
    }

    #[test]
    fn a_local_time_has_the_offset_of_its_own_day() {
        for (text, instant) in [
            ("2026-03-01T14:05:30Z", datetime!(2026-03-01 14:05:30 UTC)),
            ("2026-03-01T14:05:30-05:00", datetime!(2026-03-01 19:05:30 UTC)),
            ("2026-03-01 14:05:30", datetime!(2026-03-01 13:05:30 UTC)),
            ("2026-03-29 3:30", datetime!(2026-03-29 1:30 UTC)),
            ("2026-06-01T14:05", datetime!(2026-06-01 12:05 UTC)),
            ("00:05:10", datetime!(2026-06-30 22:05:10 UTC)),
            ("23:55", datetime!(2026-06-30 21:55 UTC)),
            ("00:15", datetime!(2026-06-30 22:15 UTC)),
        ] {
            let ms = instant.unix_timestamp() as u64 * 1000;
            assert_eq!(parsed(text), Ok(Moment::Time(ms)), "{text}");
        }
    }

    #[test]
    fn doubtful_moments_are_refused() {
        for (text, why) in [
            ("0", "from 1"),
            ("99999999999999999999", "from 1"),
            ("2026-03-29 02:30", "does not exist"),
            ("2026-10-25 02:30", "occurs twice"),
            ("1969-01-01T00:00:00Z", "1970"),
        ] {
            assert!(parsed(text).unwrap_err().contains(why), "{text}");
        }
        let malformed =
            "|ago|10 ago|1.5|-5|1 0m|1 min sec|2 months ago|in 5m|25:00|2026-02-30 10:00|2026-03-01|٣m";
        for text in malformed.split('|') {
            assert!(parsed(text).unwrap_err().contains("for example"), "{text}");
        }
    }

    #[test]
    fn a_printed_time_is_read_back() {
        assert_eq!(
            parse(&format_time(1_772_373_930_999)),
            Ok(Moment::Time(1_772_373_930_000))
        );
        assert_eq!([0, u64::MAX].map(format_time), ["-", "-"]);
    }
}
