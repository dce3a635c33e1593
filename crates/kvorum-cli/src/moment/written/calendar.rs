//! Reads a day, a time of day and a zone, in any order. Each may be missing, and none may occur twice.

use std::str::FromStr;

use time::{Date, Duration, Month, OffsetDateTime, Time, UtcOffset};

use crate::moment::written::token::Token::{self, Number, Sign, Space, Word};
use crate::moment::written::{UNKNOWN_FORM, Written, unix_ms, zone};

const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

type Tokens<'a> = &'a [Token<'a>];

/// The parts that a text has given so far.
#[derive(Default)]
struct Parts {
    year: Option<i32>,
    month: Option<u8>,
    day: Option<u8>,
    /// Days after Monday.
    weekday: Option<u8>,
    /// 0 for `today`, 1 for `yesterday`.
    days_back: Option<u8>,
    time: Option<Time>,
    offset_minutes: Option<i32>,
}

pub(crate) fn parse(mut tokens: Tokens<'_>, now: OffsetDateTime) -> Result<Written, String> {
    let mut parts = Parts::default();
    while !tokens.is_empty() {
        tokens = if let Some(rest) = parts.read_date(tokens)? {
            rest
        } else if let Some(rest) = parts.read_time(tokens)? {
            rest
        } else if let Some(rest) = parts.read_offset(tokens)? {
            rest
        } else {
            parts.read_word(tokens, now.offset())?
        };
    }
    parts.written(now)
}

fn number<T: FromStr>(digits: &str) -> Result<T, String> {
    digits.parse().map_err(|_| UNKNOWN_FORM.to_owned())
}

fn set<T>(part: &mut Option<T>, value: T) -> Result<(), String> {
    match part.replace(value) {
        None => Ok(()),
        Some(_) => Err(UNKNOWN_FORM.to_owned()),
    }
}

/// The position of a name in a list. Three letters of it are enough.
fn position(names: &str, word: &str) -> Option<u8> {
    let found = names.split(' ').position(|name| name.starts_with(word));
    found.filter(|_| word.len() >= 3).map(|at| at as u8)
}

/// The month and the day of `3/1/2026`, which Americans and Europeans write in opposite orders.
fn month_and_day(first: u8, second: u8) -> Result<(u8, u8), String> {
    match (first, second) {
        (13.., _) => Ok((second, first)),
        _ if second > 12 || first == second => Ok((first, second)),
        _ => Err(format!(
            "{first} and {second} may each be the month; write the year first, like 2026-03-01"
        )),
    }
}

/// Each `read_` method takes its part from the start of `tokens` and returns the rest, or `None` if another part is there.
impl Parts {
    fn read_date<'a>(&mut self, tokens: Tokens<'a>) -> Result<Option<Tokens<'a>>, String> {
        let (year, (month, day), rest) = match tokens {
            [
                Number(year),
                Sign('-' | '/' | '.'),
                Number(month),
                Sign('-' | '/' | '.'),
                Number(day),
                rest @ ..,
            ] if year.len() == 4 => (*year, (number(month)?, number(day)?), rest),
            [
                Number(day),
                Sign('.'),
                Number(month),
                Sign('.'),
                Number(year),
                rest @ ..,
            ] => (*year, (number(month)?, number(day)?), rest),
            [
                Number(first),
                Sign('-' | '/'),
                Number(second),
                Sign('-' | '/'),
                Number(year),
                rest @ ..,
            ] => (*year, month_and_day(number(first)?, number(second)?)?, rest),
            // The logs of web servers: 01/Mar/2026:14:05:30.
            [
                Number(day),
                Sign('-' | '/'),
                Word(month),
                Sign('-' | '/'),
                Number(year),
                rest @ ..,
            ] => {
                let month = position(MONTHS, month).ok_or(UNKNOWN_FORM)? + 1;
                (*year, (month, number(day)?), rest)
            }
            // 20260301T140530.
            [Number(date), Word("t"), Number(time), rest @ ..] if date.len() == 8 && time.len() == 6 => {
                let time = Time::from_hms(number(&time[..2])?, number(&time[2..4])?, number(&time[4..])?);
                set(&mut self.time, time.map_err(|_| UNKNOWN_FORM)?)?;
                (&date[..4], (number(&date[4..6])?, number(&date[6..])?), rest)
            }
            // The logs of Kubernetes: I0301 14:05:30.
            [Word("i" | "w" | "e" | "f"), Number(date), rest @ ..] if date.len() == 4 => {
                set(&mut self.month, number(&date[..2])?)?;
                set(&mut self.day, number(&date[2..])?)?;
                return Ok(Some(rest));
            }
            _ => return Ok(None),
        };
        if year.len() != 4 {
            return Err(UNKNOWN_FORM.to_owned());
        }
        set(&mut self.year, number(year)?)?;
        set(&mut self.month, month)?;
        set(&mut self.day, day)?;
        Ok(Some(match rest {
            [Word("t") | Sign(':' | '_'), Number(_), ..] => &rest[1..],
            _ => rest,
        }))
    }

    fn read_time<'a>(&mut self, tokens: Tokens<'a>) -> Result<Option<Tokens<'a>>, String> {
        let (hour, minute, rest) = match tokens {
            [Number(hour), Sign(':'), Number(minute), rest @ ..] => (*hour, *minute, rest),
            [Number(hour), Word("am" | "pm"), ..] | [Number(hour), Space, Word("am" | "pm"), ..] => {
                (*hour, "00", &tokens[1..])
            }
            [Word("noon"), rest @ ..] => ("12", "00", rest),
            _ => return Ok(None),
        };
        let (second, fraction, rest) = match rest {
            [
                Sign(':'),
                Number(second),
                Sign('.' | ','),
                Number(fraction),
                rest @ ..,
            ] => (*second, *fraction, rest),
            [Sign(':'), Number(second), rest @ ..] => (*second, "", rest),
            _ => ("00", "", rest),
        };
        let (hour, rest) = match (number::<u8>(hour)?, rest) {
            (
                hour @ 1..=12,
                [Word(half @ ("am" | "pm")), rest @ ..] | [Space, Word(half @ ("am" | "pm")), rest @ ..],
            ) => (hour % 12 + if *half == "pm" { 12 } else { 0 }, rest),
            other => other,
        };
        let ms = number(&format!("{fraction:0<3.3}"))?;
        let time = Time::from_hms_milli(hour, number(minute)?, number(second)?, ms).ok();
        let time = time.filter(|_| minute.len() == 2 && second.len() == 2);
        set(&mut self.time, time.ok_or(UNKNOWN_FORM)?)?;
        Ok(Some(rest))
    }

    fn read_offset<'a>(&mut self, tokens: Tokens<'a>) -> Result<Option<Tokens<'a>>, String> {
        let (sign, digits, rest) = match tokens {
            _ if self.time.is_none() => return Ok(None),
            // 10:00-11:00 is a span of time.
            [Sign('-'), ..] if self.day.is_none() => return Ok(None),
            [
                Word("gmt" | "utc"),
                Sign(sign @ ('+' | '-')),
                Number(digits),
                rest @ ..,
            ]
            | [Sign(sign @ ('+' | '-')), Number(digits), rest @ ..] => (*sign, *digits, rest),
            _ => return Ok(None),
        };
        let (hours, minutes, rest) = match (digits.len(), rest) {
            (1 | 2, [Sign(':'), Number(minutes), rest @ ..]) => (digits, *minutes, rest),
            (1 | 2, _) => (digits, "00", rest),
            (4, _) => (&digits[..2], &digits[2..], rest),
            _ => return Err(UNKNOWN_FORM.to_owned()),
        };
        let (hours @ ..24, minutes @ ..60) = (number::<u8>(hours)?, number::<u8>(minutes)?) else {
            return Err(UNKNOWN_FORM.to_owned());
        };
        let minutes = i32::from(hours) * 60 + i32::from(minutes);
        set(
            &mut self.offset_minutes,
            if sign == '-' { -minutes } else { minutes },
        )?;
        // JavaScript, Java and Go go on with the name of the zone, and Go with its monotonic clock.
        Ok(Some(match rest {
            [Space, Sign('('), .., Sign(')')] | [Sign('['), .., Sign(']')] => &[],
            [Space, Word(_)] | [Space, Word(_), Space, Word("m"), Sign('='), ..] if self.day.is_some() => &[],
            _ => rest,
        }))
    }

    /// Reads a name, a single number or a separator.
    fn read_word<'a>(&mut self, tokens: Tokens<'a>, local: UtcOffset) -> Result<Tokens<'a>, String> {
        match tokens {
            [Space | Sign(',' | '(' | ')') | Word("at"), ..] => {}
            [Word("today"), ..] => set(&mut self.days_back, 0)?,
            [Word("yesterday"), ..] => set(&mut self.days_back, 1)?,
            [Number(year), ..] if year.len() == 4 => set(&mut self.year, number(year)?)?,
            [
                Number(day),
                Word("st" | "nd" | "rd" | "th") | Sign('.'),
                rest @ ..,
            ]
            | [Number(day), rest @ ..] => {
                set(&mut self.day, number(day)?)?;
                return Ok(rest);
            }
            [Word(word), ..] => self.read_name(word, local)?,
            _ => return Err(UNKNOWN_FORM.to_owned()),
        }
        Ok(&tokens[1..])
    }

    fn read_name(&mut self, word: &str, local: UtcOffset) -> Result<(), String> {
        if let Some(month) = position(MONTHS, word) {
            return set(&mut self.month, month + 1);
        }
        if let Some(weekday) = position(WEEKDAYS, word) {
            return set(&mut self.weekday, weekday);
        }
        match zone::minutes(word, local) {
            Some(minutes) => set(&mut self.offset_minutes, minutes),
            None if self.time.is_none() || matches!(word, "am" | "pm" | "ago") => {
                Err(UNKNOWN_FORM.to_owned())
            }
            None => Err(format!(
                "`{}` is not a known time zone, or names several; write the offset, like '2026-03-01 14:05 +01:00'",
                word.to_ascii_uppercase()
            )),
        }
    }

    fn written(&self, now: OffsetDateTime) -> Result<Written, String> {
        let offset = self
            .offset_minutes
            .map(|minutes| UtcOffset::from_whole_seconds(minutes * 60));
        let offset = offset.transpose().map_err(|_| UNKNOWN_FORM)?;
        let now = now.checked_to_offset(offset.unwrap_or(now.offset()));
        let date = now.and_then(|now| self.date(now)).ok_or(UNKNOWN_FORM)?;
        if (self.weekday).is_some_and(|weekday| weekday != date.weekday().number_days_from_monday()) {
            return Err(format!("{date} is a {}; check the day", date.weekday()));
        }
        let local = date.with_time(self.time.unwrap_or(Time::MIDNIGHT));
        match offset {
            Some(offset) => unix_ms(local.assume_offset(offset)).map(Written::Time),
            None => Ok(Written::Local(local)),
        }
    }

    /// A day that is given in part is the last one that fits.
    fn date(&self, now: OffsetDateTime) -> Option<Date> {
        let today = now.date();
        let days_back = match (self.year, self.month, self.day, self.days_back) {
            (year, Some(month), Some(day), None) => {
                let in_year = |year| Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok();
                // A log in another zone may be a day ahead.
                let this_year = in_year(today.year()).filter(|date| *date - today <= Duration::DAY);
                return year.map_or_else(|| this_year.or_else(|| in_year(today.year() - 1)), in_year);
            }
            (None, None, None, Some(days_back)) => days_back,
            (None, None, None, None) => match self.weekday {
                Some(weekday) => (today.weekday().number_days_from_monday() + 7 - weekday) % 7,
                // Soon after midnight, 23:55 means yesterday. A time that is a little ahead is a mistake, and must not.
                None => u8::from(self.time? - now.time() > Duration::hours(12)),
            },
            _ => return None,
        };
        today.checked_sub(Duration::days(days_back.into()))
    }
}
