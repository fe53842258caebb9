//! ISO 8601 timestamps and durations, in nanoseconds.
//!
//! General date libraries drop excess fraction digits and fold leap seconds; this refuses both.

use std::fmt::Write;

use tz::{DateTime, TimeZone, UtcDateTime};

use super::number::{is_digits, parse_scaled};
use super::{Converted, OUT_OF_RANGE};

pub(super) const SECOND_NS: i128 = 1_000_000_000;
const HOUR_NS: i128 = 3600 * SECOND_NS;
pub(super) const DAY_NS: i128 = 86_400 * SECOND_NS;

struct Cursor<'a>(&'a [u8]);

impl Cursor<'_> {
    /// Consumes one of `bytes`.
    #[inline]
    fn eat<const N: usize>(&mut self, bytes: &[u8; N]) -> Option<u8> {
        let (first, rest) = self
            .0
            .split_first()
            .filter(|(first, _)| bytes.contains(first))?;
        self.0 = rest;
        Some(*first)
    }

    #[inline]
    fn digit(&mut self) -> Option<u8> {
        let (first, rest) = self
            .0
            .split_first()
            .filter(|(first, _)| first.is_ascii_digit())?;
        self.0 = rest;
        Some(first - b'0')
    }

    /// Consumes two digits that spell a number below `limit`.
    #[inline]
    fn pair(&mut self, limit: u8) -> Option<u8> {
        Some(self.digit()? * 10 + self.digit()?).filter(|number| *number < limit)
    }

    fn date(&mut self) -> Option<i128> {
        let year = i32::from(self.pair(100)?) * 100 + i32::from(self.pair(100)?);
        self.eat(b"-")?;
        let month = self.pair(13)?;
        self.eat(b"-")?;
        let date = UtcDateTime::new(year, month, self.pair(32)?, 0, 0, 0, 0).ok()?;
        Some(i128::from(date.unix_time()) * SECOND_NS)
    }

    fn time(&mut self) -> Option<i128> {
        let hours = i128::from(self.pair(24)?);
        self.eat(b":")?;
        Some(hours * HOUR_NS + self.minutes_and_seconds()?)
    }

    fn minutes_and_seconds(&mut self) -> Option<i128> {
        let mut scale = 1_000_000_000;
        let mut ns = i64::from(self.pair(60)?) * 60 * scale;
        if self.eat(b":").is_some() {
            ns += i64::from(self.pair(60)?) * scale;
            if self.eat(b".,").is_some() {
                self.0.first().filter(|byte| byte.is_ascii_digit())?;
                while let Some(digit) = self.digit() {
                    scale /= 10;
                    if scale == 0 && digit != 0 {
                        return None;
                    }
                    ns += i64::from(digit) * scale;
                }
            }
        }
        Some(ns.into())
    }

    /// Reads the rest as an offset from UTC.
    fn offset(mut self) -> Option<i128> {
        self.eat(b" ");
        if matches!(self.0, b"Z" | b"z" | b"UTC") {
            return Some(0);
        }
        let sign = if self.eat(b"+-")? == b'-' { -1 } else { 1 };
        let mut ns = i128::from(self.pair(24)?) * HOUR_NS;
        if !self.0.is_empty() {
            self.eat(b":");
            ns += self.minutes_and_seconds()?;
        }
        self.0.is_empty().then_some(sign * ns)
    }
}

/// Returns the time since 1970, and whether the text has a zone.
pub(super) fn parse_timestamp(text: &str) -> Option<(i128, bool)> {
    let mut cursor = Cursor(text.as_bytes());
    let mut ns = cursor.date()?;
    if !cursor.0.is_empty() {
        cursor.eat(b"Tt ")?;
        ns += cursor.time()?;
    }
    match cursor.0.is_empty() {
        true => Some((ns, false)),
        false => Some((ns - cursor.offset()?, true)),
    }
}

/// Converts a wall-clock time in `zone` to UTC.
pub(super) fn localize(ns: i128, zone: Option<&TimeZone>) -> Converted<i128> {
    let Some(zone) = zone else { return Ok(ns) };
    let datetime = UtcDateTime::from_total_nanoseconds(ns).map_err(|_| OUT_OF_RANGE)?;
    let candidates = DateTime::find(
        datetime.year(),
        datetime.month(),
        datetime.month_day(),
        datetime.hour(),
        datetime.minute(),
        datetime.second(),
        datetime.nanoseconds(),
        zone.as_ref(),
    );
    let unique = candidates.map_err(|_| OUT_OF_RANGE)?.unique();
    let reason = "a clock change skips or repeats this local time; add its UTC offset";
    Ok(unique.ok_or(reason)?.total_nanoseconds())
}

pub(super) fn parse_duration(text: &str) -> Option<i128> {
    parse_iso_duration(text)
        .or_else(|| parse_clock(text))
        .or_else(|| parse_days(text))
}

fn split_sign(text: &str) -> (i128, &str) {
    match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    }
}

/// Parses `26:03:04.5`. The seconds are required, because `02:03` could be hours or minutes.
fn parse_clock(text: &str) -> Option<i128> {
    let (sign, text) = split_sign(text);
    let (hours, rest) = text
        .split_once(':')
        .filter(|(hours, rest)| is_digits(hours) && rest.contains(':'))?;
    let mut cursor = Cursor(rest.as_bytes());
    let ns = i128::from(hours.parse::<u64>().ok()?) * HOUR_NS + cursor.minutes_and_seconds()?;
    cursor.0.is_empty().then_some(sign * ns)
}

/// Parses `-1 days +02:03:04`. As in Python, pandas and DuckDB, each part has its own sign.
fn parse_days(text: &str) -> Option<i128> {
    let (days, rest) = text
        .split_once(" days")
        .or_else(|| text.split_once(" day"))?;
    let clock = match rest {
        "" => 0,
        _ => parse_clock(rest.strip_prefix(", ").or_else(|| rest.strip_prefix(' '))?)?,
    };
    Some(i128::from(days.parse::<i64>().ok()?) * DAY_NS + clock)
}

/// Parses `P1DT2H3M4.5S`, in which every part is optional.
fn parse_iso_duration(text: &str) -> Option<i128> {
    let (sign, text) = split_sign(text);
    let parts = text.strip_prefix('P')?;
    let (days, time) = parts.split_once('T').unwrap_or((parts, ""));
    let mut total = None;
    for (mut rest, units) in [
        (days, &[('D', 86_400)][..]),
        (time, &[('H', 3600), ('M', 60), ('S', 1)]),
    ] {
        for (letter, seconds) in units {
            if let Some((number, after)) = rest.split_once(*letter) {
                number.split('.').all(is_digits).then_some(())?;
                let ns = parse_scaled(number, 9).ok()?.checked_mul(*seconds)?;
                total = Some(ns.checked_add(total.unwrap_or(0))?);
                rest = after;
            }
        }
        rest.is_empty().then_some(())?;
    }
    Some(sign * total?)
}

pub(super) fn write_date(ns: i128, out: &mut String) -> Converted {
    let datetime = UtcDateTime::from_total_nanoseconds(ns).map_err(|_| OUT_OF_RANGE)?;
    out.push_str(if datetime.year() < 0 { "-" } else { "" });
    let _ = write!(
        out,
        "{:04}-{:02}-{:02}",
        datetime.year().unsigned_abs(),
        datetime.month(),
        datetime.month_day()
    );
    Ok(())
}

fn write_clock(seconds: u128, out: &mut String) {
    let _ = write!(
        out,
        "{:02}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );
}

/// Always writes nine fraction digits, so that timestamps sort as text.
pub(super) fn write_timestamp(ns: i128, out: &mut String) -> Converted {
    write_date(ns, out)?;
    out.push('T');
    write_clock((ns.rem_euclid(DAY_NS) / SECOND_NS).unsigned_abs(), out);
    let _ = write!(out, ".{:09}", ns.rem_euclid(SECOND_NS));
    Ok(())
}

fn write_fraction(ns: i128, out: &mut String) {
    let fraction = format!(".{:09}", (ns % SECOND_NS).abs());
    out.push_str(fraction.trim_end_matches(['0', '.']));
}

pub(super) fn write_time(ns: i128, out: &mut String) {
    out.push_str(if ns < 0 { "-" } else { "" });
    write_clock((ns / SECOND_NS).unsigned_abs(), out);
    write_fraction(ns, out);
}

pub(super) fn write_duration(ns: i128, out: &mut String) {
    let sign = if ns < 0 { "-" } else { "" };
    let _ = write!(out, "{sign}PT{}", (ns / SECOND_NS).abs());
    write_fraction(ns, out);
    out.push('S');
}
