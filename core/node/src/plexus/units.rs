//! Parsing and printing of timestamps, durations and sizes.

use chrono::{DateTime, SecondsFormat};

/// Nanoseconds per day. Only DURATION values use this unit.
const DAY_NANOS: u64 = 86_400_000_000_000;

/// Nanoseconds in one of each duration unit, largest first.
const DURATIONS: [(&str, u64); 6] = [
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Bytes in one of each size unit, largest first.
const SIZES: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

/// Parses RFC 3339 with an offset into nanoseconds since the Unix epoch.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    DateTime::parse_from_rfc3339(text)
        .ok()?
        .timestamp_nanos_opt()
}

/// Prints a timestamp in UTC, with 0, 3, 6 or 9 fractional digits.
pub(crate) fn print_timestamp(nanos: i64) -> String {
    DateTime::from_timestamp_nanos(nanos).to_rfc3339_opts(SecondsFormat::AutoSi, true)
}

/// Prints a float with a decimal point and without an exponent.
pub(crate) fn print_float(value: f64) -> String {
    let point = if value.fract() == 0.0 { ".0" } else { "" };
    format!("{value}{point}")
}

fn print(units: &[(&str, u64)], value: u64) -> String {
    let smallest = units.last().map_or("", |(name, _)| name);
    let (name, factor) = units
        .iter()
        .find(|(_, factor)| value != 0 && value.is_multiple_of(*factor))
        .copied()
        .unwrap_or((smallest, 1));
    format!("{}{name}", value / factor)
}

/// Parses the duration of a clause into nanoseconds. The unit may hold more parts, as in `1h30m`.
pub(crate) fn parse_duration(value: &str, unit: &str) -> Option<u64> {
    let duration = humantime::parse_duration(&format!("{value}{unit}")).ok()?;
    duration.as_nanos().try_into().ok()
}

/// Parses a size into bytes.
pub(crate) fn parse_size(value: &str, unit: &str) -> Option<u64> {
    let (_, factor) = SIZES
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    value.parse::<u64>().ok()?.checked_mul(*factor)
}

/// Parses the output of [`duration_text`] into nanoseconds.
pub(crate) fn parse_duration_text(text: &str) -> Option<i128> {
    let (sign, parts) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    parts.split(' ').try_fold(0, |sum, part| {
        let (value, unit) = part.split_at_checked(part.find(char::is_alphabetic)?)?;
        Some(sum + sign * i128::from(parse_duration_part(value, unit)?))
    })
}

/// `90000000000` nanoseconds are `90s`.
pub(crate) fn print_duration(nanos: u64) -> String {
    print(&DURATIONS, nanos)
}

/// Parses a DURATION component such as `1.5h`. Returns `None` unless it is a whole number of
/// nanoseconds.
pub(crate) fn parse_duration_part(value: &str, unit: &str) -> Option<u64> {
    let factor = match unit {
        "d" => DAY_NANOS,
        unit => DURATIONS.iter().find(|(name, _)| *name == unit)?.1,
    };
    let (integer_part, fraction) = value.split_once('.').unwrap_or((value, ""));
    let fraction = fraction.trim_end_matches('0');
    let tenths = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let digits = format!("{integer_part}{fraction}").parse::<u128>().ok()?;
    let nanos = digits.checked_mul(u128::from(factor))?;
    (nanos % tenths == 0)
        .then(|| u64::try_from(nanos / tenths).ok())
        .flatten()
}

/// Formats a DURATION, such as `-1d 2h` or `0s`.
pub(crate) fn duration_text(nanos: i64) -> String {
    let mut remaining = nanos.unsigned_abs();
    let mut parts = Vec::new();
    for (name, factor) in std::iter::once(("d", DAY_NANOS)).chain(DURATIONS) {
        if remaining >= factor {
            parts.push(format!("{}{name}", remaining / factor));
            remaining %= factor;
        }
    }
    match (parts.is_empty(), nanos < 0) {
        (true, _) => "0s".to_owned(),
        (false, false) => parts.join(" "),
        (false, true) => format!("-{}", parts.join(" ")),
    }
}

/// `1048576` bytes are `1MiB`.
pub(crate) fn print_size(bytes: u64) -> String {
    print(&SIZES, bytes)
}
