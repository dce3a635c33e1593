//! The abbreviations of zones that `date` and logs print.

use time::UtcOffset;

/// Each name with its offset in minutes.
#[rustfmt::skip]
const NAMES: [(&str, i32); 33] = [
    ("z", 0), ("ut", 0), ("utc", 0), ("gmt", 0),
    ("wet", 0), ("west", 60), ("cet", 60), ("cest", 120), ("eet", 120), ("eest", 180), ("msk", 180),
    ("wat", 60), ("cat", 120), ("sast", 120), ("eat", 180),
    ("pkt", 300), ("hkt", 480), ("jst", 540), ("kst", 540),
    ("awst", 480), ("acst", 570), ("acdt", 630), ("aest", 600), ("aedt", 660), ("nzst", 720), ("nzdt", 780),
    ("est", -300), ("edt", -240), ("mst", -420), ("mdt", -360), ("pdt", -420), ("akst", -540), ("hst", -600),
];

/// Names that several zones use: CST is Chicago's and Shanghai's. They count only where the user's clock shows that zone.
#[rustfmt::skip]
const SHARED_NAMES: [(&str, i32); 8] = [
    ("bst", 60), ("ist", 330), ("cst", 480), ("pst", 480), ("ast", -240), ("cdt", -300), ("cst", -360), ("pst", -480),
];

/// The offset of a zone in minutes, by its name in lower case. `local` is the user's present offset.
pub(crate) fn minutes(name: &str, local: UtcOffset) -> Option<i32> {
    // Summer time may have begun or ended since the time was printed.
    let is_local = |minutes: i32| (minutes - i32::from(local.whole_minutes())).abs() <= 60;
    let shared = SHARED_NAMES.iter().filter(|(_, minutes)| is_local(*minutes));
    let found = NAMES.iter().chain(shared).find(|(known, _)| *known == name);
    found.map(|(_, minutes)| *minutes)
}
