//! Exact conversions between decimal text, integers and floats.

use std::fmt::LowerExp;
use std::str::FromStr;

use super::{Converted, OUT_OF_RANGE};

pub(super) const ROUNDED: &str = "the value would be rounded";
pub(super) const NOT_A_NUMBER: &str = "the text is not a number";

/// A decimal number as `digits` times ten to the `exponent`. Equal numbers compare equal.
#[derive(PartialEq, Default)]
struct Decimal {
    negative: bool,
    /// Without leading or trailing zeros.
    digits: String,
    exponent: i64,
}

fn unsigned(text: &str) -> &str {
    text.strip_prefix(['-', '+']).unwrap_or(text)
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Decimal {
    fn parse(text: &str) -> Option<Self> {
        let number = unsigned(text);
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent = i64::from(exponent.parse::<i32>().ok()?);
        let all = Some([integer_part, fraction].concat()).filter(|all| is_digits(all))?;
        let trimmed = all.trim_end_matches('0');
        if trimmed.is_empty() {
            return Some(Self::default());
        }
        Some(Self {
            negative: text.starts_with('-'),
            digits: trimmed.trim_start_matches('0').to_owned(),
            exponent: exponent + integer_part.len() as i64 - trimmed.len() as i64,
        })
    }
}

pub(super) fn is_number(text: &str) -> bool {
    Decimal::parse(text.trim_ascii()).is_some()
}

/// Parses a whole number in any decimal notation, such as `12`, `12.0` or `1.2e1`.
#[inline]
pub(super) fn parse_integer(text: &str) -> Converted<i128> {
    match text.strip_suffix(".0").unwrap_or(text).parse::<i64>() {
        Ok(value) => Ok(value.into()),
        Err(_) => parse_scaled(text, 0),
    }
}

/// Parses a number and multiplies it by ten to the `power`. The product must be whole.
pub(super) fn parse_scaled(text: &str, power: u8) -> Converted<i128> {
    let decimal = Decimal::parse(text.trim_ascii()).ok_or(NOT_A_NUMBER)?;
    if decimal.digits.is_empty() {
        return Ok(0);
    }
    let exponent = u32::try_from(decimal.exponent + i64::from(power)).map_err(|_| ROUNDED)?;
    let factors = decimal
        .digits
        .parse::<i128>()
        .ok()
        .zip(10_i128.checked_pow(exponent));
    let value = factors
        .and_then(|(digits, scale)| digits.checked_mul(scale))
        .ok_or(OUT_OF_RANGE)?;
    Ok(if decimal.negative { -value } else { value })
}

pub(super) fn float_to_integer(value: f64) -> Converted<i128> {
    if !value.is_finite() || value.abs() > 1e30 {
        return Err(OUT_OF_RANGE);
    }
    let integer = value as i128;
    ((integer as f64).to_bits() == value.to_bits())
        .then_some(integer)
        .ok_or(ROUNDED)
}

pub(super) trait Float: Copy + FromStr + LowerExp + Into<f64> {
    /// Every integer of a smaller magnitude is exact.
    const EXACT_BELOW: f64;

    fn nearest(value: f64) -> Self;
}

impl Float for f32 {
    const EXACT_BELOW: f64 = 16_777_216.0;

    fn nearest(value: f64) -> Self {
        value as f32
    }
}

impl Float for f64 {
    const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;

    fn nearest(value: f64) -> Self {
        value
    }
}

/// Parses the nearest float, but refuses overflow, underflow to zero and a rounded integer.
#[inline]
pub(super) fn parse_float<F: Float>(text: &str) -> Converted<F> {
    let text = text.trim_ascii();
    let value: F = text.parse().map_err(|_| NOT_A_NUMBER)?;
    let size = value.into().abs();
    if size == 0.0 || size.is_infinite() {
        let mut mantissa = text.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
        if mantissa.any(|byte| matches!(byte, b'1'..=b'9')) {
            return Err(OUT_OF_RANGE);
        }
    } else if size >= F::EXACT_BELOW && is_digits(unsigned(text)) && !is_exact(value, text) {
        return Err(ROUNDED);
    }
    Ok(value)
}

fn is_exact(value: impl Float, text: &str) -> bool {
    // The decimal expansion of an f64 has at most 767 significant digits.
    Decimal::parse(&format!("{value:.767e}")) == Decimal::parse(text)
}

/// Whether printing `value` gives back the number that `text` spells, in any language.
pub(super) fn prints_as(value: impl Float, text: &str) -> bool {
    let printed = Decimal::parse(&format!("{value:e}"));
    printed == Decimal::parse(text) && !printed.is_some_and(|printed| is_tie(value, &printed))
}

/// Whether `value` is halfway between two shortest spellings, and `printed` is the odd one.
/// Rust then rounds up, but Python and JavaScript round to even.
fn is_tie(value: impl Float, printed: &Decimal) -> bool {
    // A value with more binary places has too many digits to be a tie.
    const TIE_SCALE: f64 = (1 << 26) as f64;
    printed.digits.ends_with(['1', '3', '5', '7', '9'])
        && (value.into() * TIE_SCALE).fract() == 0.0
        && Decimal::parse(&format!("{value:.40e}"))
            .is_some_and(|exact| exact.digits.get(printed.digits.len()..) == Some("5"))
}

/// Converts a value of a decimal type, all of whose digits are significant.
pub(super) fn decimal_to_float<F: Float>(text: &str) -> Converted<F> {
    let value: F = parse_float(text)?;
    let small = value.into().abs() < F::EXACT_BELOW;
    (small && prints_as(value, text) || is_exact(value, text))
        .then_some(value)
        .ok_or(ROUNDED)
}

/// Spells an Arrow decimal, given the digits of its unscaled integer.
pub(super) fn insert_decimal_point(unscaled: &str, scale: i8) -> String {
    let places = usize::from(scale.unsigned_abs());
    if scale <= 0 {
        return unscaled.to_owned() + &"0".repeat(if unscaled == "0" { 0 } else { places });
    }
    let sign = if unscaled.starts_with('-') { "-" } else { "" };
    let mut text = format!("{sign}{:0>1$}", unsigned(unscaled), places + 1);
    text.insert(text.len() - places, '.');
    text
}
