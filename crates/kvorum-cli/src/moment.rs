//! Moments in the history of the store: their times in this machine's zone, and their revisions. [`written`] parses them.

mod local_zone;
pub mod written;

use std::sync::Once;

use kvorum_client::proto::v1::{MomentRequest, MomentResponse, moment_request};
use kvorum_client::{Code, Error, Inspect};
use kvorum_model::shell;
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime, UtcOffset};

use crate::failure::Failure;
use crate::moment::written::{Written, unix_ms};

/// The forms of a moment, for the help of commands.
pub const HELP: &str = "A MOMENT is a revision (41), a time ago (10m, '2 days ago'), a local time (14:05, 'yesterday 14:05', \
                        '2026-03-01 14:05:30'), a time with its zone (2026-03-01T14:05:30Z), a Unix time (@1772373930), or a \
                        time as `date` and logs print it. A day without a time means 00:00.";

/// A time may be this far ahead of the member's clock, because it may come from another clock.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// A number from here on may be meant as a Unix time.
const UNIX_TIME_MIN: i64 = 1_000_000_000;

/// A revision or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// Parses one of the forms of [`HELP`]. Warns of the unit `M`, which means months in other programs.
///
/// # Errors
/// The text has none of them, or it is a local time that a change of the clocks skips or repeats, or whose zone is unknown.
pub fn parse(text: &str) -> Result<Moment, String> {
    // A command line is parsed again after its context has completed it.
    static WARNING: Once = Once::new();

    let moment = parse_in(text, OffsetDateTime::now_utc(), local_zone, local_zone::check)?;
    let mut words = text.split(|c: char| !c.is_ascii_alphabetic());
    if matches!(moment, Moment::Ago(_)) && words.any(|word| word == "M") {
        WARNING.call_once(|| eprintln!("warning: M in `{text}` means minutes; for a month, write 30d"));
    }
    Ok(moment)
}

/// Parses a moment that must be a revision, such as `1234` or `1,234`.
///
/// # Errors
/// The text is a time, or no moment at all.
pub fn parse_revision(text: &str) -> Result<i64, String> {
    match crate::moment::written::parse(text.strip_prefix('+').unwrap_or(text), OffsetDateTime::now_utc()) {
        Ok(Written::Revision(revision)) => Ok(revision),
        _ => Err(format!("a revision is a number from 1 to {}", i64::MAX)),
    }
}

fn parse_in(
    text: &str,
    now: OffsetDateTime,
    zone: Zone,
    check_zone: fn() -> Result<(), String>,
) -> Result<Moment, String> {
    let local_now = zone(now).and_then(|offset| now.checked_to_offset(offset));
    Ok(
        match crate::moment::written::parse(text, local_now.unwrap_or(now))? {
            Written::Revision(revision) => Moment::Revision(revision),
            Written::Ago(ms) => Moment::Ago(ms),
            Written::Time(ms) => Moment::Time(ms),
            Written::Local(local) => {
                check_zone()?;
                Moment::Time(unix_ms(in_zone(local, zone)?)?)
            }
        },
    )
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
        if !matches!(
            error,
            Error::Rejected {
                code: Code::OutOfRange,
                ..
            }
        ) {
            return error.into();
        }
        if let Moment::Revision(revision) = moment
            && let Ok(newest) = self.inspect.moment(MomentRequest::default()).await
            && revision > newest.revision
        {
            let newest = newest.revision;
            let failure = Failure::error(format!(
                "revision {revision} is in the future: the newest is {newest}"
            ));
            return match revision >= UNIX_TIME_MIN {
                true => failure.advise(format!("for a Unix time, write @{revision}")),
                false => failure,
            };
        }
        Failure::from(error).advise(self.older_keys_advice().await)
    }

    /// How to reach keys from before the history. Only an administrator learns the location of the backup.
    async fn older_keys_advice(&self) -> String {
        let from = match self.inspect.backup().await {
            Ok(backup) if backup.location.is_empty() => {
                "LOCATION, but this member writes none (--backup-to)".to_owned()
            }
            Ok(backup) if backup.is_encrypted => {
                format!("{} --backup-key-file FILE", shell::word(&backup.location))
            }
            Ok(backup) => shell::word(&backup.location),
            Err(_) => "LOCATION".to_owned(),
        };
        format!("`kvorum history` and `kvorum undo` read older keys from a backup with --from {from}")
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
        parse_in(text, datetime!(2026-06-30 22:10 UTC), berlin, || Ok(()))
    }

    #[test]
    fn an_unknown_zone_refuses_only_local_times() {
        let parsed = |text| {
            parse_in(text, datetime!(2026-06-30 22:10 UTC), berlin, || {
                Err("unknown".to_owned())
            })
        };
        assert_eq!(parsed("yesterday"), Err("unknown".to_owned()));
        assert_eq!(parsed("41"), Ok(Moment::Revision(41)));
        assert_eq!(parsed("10m"), Ok(Moment::Ago(600_000)));
        assert_eq!(
            parsed("2026-03-01T14:05:30Z"),
            Ok(Moment::Time(1_772_373_930_000))
        );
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
            ("2026-03-29 02:30", "does not exist"),
            ("2026-10-25 02:30", "occurs twice"),
            ("1969-01-01", "1970"),
        ] {
            assert!(parsed(text).unwrap_err().contains(why), "{text}");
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
