use time::macros::datetime;

use super::*;

/// Parses at 00:10 on Wednesday, 1 July, in Berlin.
fn parsed(text: &str) -> Result<Written, String> {
    parse(text, datetime!(2026-07-01 0:10 +2))
}

#[test]
fn bare_number_is_a_revision_and_a_duration_is_a_time_ago() {
    for text in ["41", " 41\n", "revision 41", "revision 41 (1 Mar 2026, 14:05:30)"] {
        assert_eq!(parsed(text), Ok(Written::Revision(41)), "{text}");
    }
    for (text, seconds) in [
        ("now", 0),
        ("10m", 600),
        ("10min ago", 600),
        ("10 Minutes ago", 600),
        ("an hour ago", 3600),
        ("now-1h", 3600),
        ("1.5 hours ago", 5400),
        ("1h30m", 5400),
        ("1 h 30 min ago", 5400),
        ("1 hour and 30 minutes ago", 5400),
        ("2 days ago", 172_800),
        ("1 week ago", 604_800),
    ] {
        assert_eq!(parsed(text), Ok(Written::Ago(seconds * 1000)), "{text}");
    }
}

#[test]
fn time_with_a_zone_is_read_as_programs_print_it() {
    for text in [
        "2026-03-01T14:05:30Z",
        "\"2026-03-01T14:05:30.000Z\"",
        "2026-03-01T09:05:30-05:00",
        "2026-03-01T15:05:30,000000000+01:00",
        "2026-03-01T15:05:30.000+0100",
        "2026-03-01T15:05:30+01:00[Europe/Berlin]",
        "2026-03-01 14:05:30 UTC",
        "2026-03-01 14:05:30 (UTC)",
        "2026-03-01 15:05:30+01",
        "2026-03-01 15:05:30.0 +0100 CET m=+0.01",
        "20260301T140530Z",
        "Sun 2026-03-01 15:05:30 CET",
        "Sun Mar  1 14:05:30 UTC 2026",
        "Sun Mar  1 11:05:30 -03 2026",
        "Sun Mar  1 09:05:30 AM EST 2026",
        "Sun 01 Mar 2026 03:05:30 PM CET",
        "Sun Mar 1 19:35:30 2026 +0530",
        "Sun, 01 Mar 2026 14:05:30 GMT",
        "Sun Mar 01 2026 15:05:30 GMT+0100 (Central European Standard Time)",
        "[01/Mar/2026:14:05:30 +0000]",
        "@1772373930",
        "@1772373930.0004",
        "@1772373930000",
        "@1772373930000000000",
    ] {
        assert_eq!(parsed(text), Ok(Written::Time(1_772_373_930_000)), "{text}");
    }
}

#[test]
fn time_without_a_zone_is_local_and_the_last_that_fits() {
    for (text, local) in [
        ("00:05:10", datetime!(2026-07-01 0:05:10)),
        ("00:15", datetime!(2026-07-01 0:15)),
        ("23:55", datetime!(2026-06-30 23:55)),
        ("today", datetime!(2026-07-01 0:00)),
        ("Yesterday", datetime!(2026-06-30 0:00)),
        ("yesterday 14:00", datetime!(2026-06-30 14:00)),
        ("yesterday at 2pm", datetime!(2026-06-30 14:00)),
        ("12:30 am yesterday", datetime!(2026-06-30 0:30)),
        ("friday noon", datetime!(2026-06-26 12:00)),
        ("2026-03-01", datetime!(2026-03-01 0:00)),
        ("2026-03-01T14:05", datetime!(2026-03-01 14:05)),
        ("2026-03-01 2:05 PM", datetime!(2026-03-01 14:05)),
        ("2026-03-01 14:05:30,25", datetime!(2026-03-01 14:05:30.25)),
        ("2026/03/01 14:05:30", datetime!(2026-03-01 14:05:30)),
        ("1 Sept 2025, 14:05:30", datetime!(2025-09-01 14:05:30)),
        ("March 1st, 2026", datetime!(2026-03-01 0:00)),
        ("1.3.2026, 14:05:30", datetime!(2026-03-01 14:05:30)),
        ("3/21/2026, 2:05:30\u{202f}PM", datetime!(2026-03-21 14:05:30)),
        ("21/03/2026, 14:05:30", datetime!(2026-03-21 14:05:30)),
        ("Dec 28 14:05:30", datetime!(2025-12-28 14:05:30)),
        ("I0301 14:05:30.123456", datetime!(2026-03-01 14:05:30.123)),
    ] {
        assert_eq!(parsed(text), Ok(Written::Local(local)), "{text}");
    }
}

#[test]
fn day_is_counted_in_the_zone_of_the_text() {
    assert_eq!(parsed("yesterday 14:00 UTC"), parsed("2026-06-29T14:00Z"));
}

#[test]
fn shared_name_of_a_zone_means_the_users_own() {
    let text = "2026-03-01 14:05 CST";
    assert_eq!(
        parse(text, datetime!(2026-07-01 0:10 +8)),
        parsed("2026-03-01T06:05Z")
    );
    assert_eq!(
        parse(text, datetime!(2026-07-01 0:10 -5)),
        parsed("2026-03-01T20:05Z")
    );
    assert!(parsed(text).is_err_and(|why| why.contains("`CST`")));
}

#[test]
fn doubtful_moments_are_refused() {
    for (text, expected) in [
        ("0", "from 1"),
        ("99999999999999999999", "from 1"),
        ("1969-01-01T00:00:00Z", "1970"),
        ("3/1/2026", "may each be the month"),
        ("Mon Mar 1 2026", "is a Sunday"),
        ("14:05 XYZ", "not a known time zone"),
        ("14:05 (Mars)", "not a known time zone"),
        ("2026-03-01 14:05 Europe/Berlin", "not a known time zone"),
    ] {
        assert!(parsed(text).is_err_and(|why| why.contains(expected)), "{text}");
    }
    let malformed = "|ago|10 ago|1.5|-5|1 0m|1 min sec|2 months ago|in 5m|25:00|14:5|14:05 pm|2026-02-30 10:00|٣m|UTC|March|\
                     10:00-11:00|1.3.26|14:05 14:06|yesterday 2026-03-01|yesterday 14|14:05 +2500|14:05 UTC CET|@|@x";
    for text in malformed.split('|') {
        assert!(
            parsed(text).is_err_and(|why| why.contains("for example")),
            "{text}"
        );
    }
}

#[test]
fn revision_may_have_separators_of_thousands() {
    for text in ["1,234,567", "at revision 1,234,567", "Revision 1,234,567 (14:05)"] {
        assert_eq!(parsed(text), Ok(Written::Revision(1_234_567)), "{text}");
    }
    for text in ["1,23", "1234,567", "1,234,", "1.234"] {
        assert!(parsed(text).is_err(), "{text}");
    }
}
