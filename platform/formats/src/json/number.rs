//! Decides which numbers of JSON a double can hold. All functions take valid JSON without spaces around it.

use std::io::{Cursor, Write};

use crate::data::Value;

/// A double holds every whole number up to this one.
pub const EXACT_DOUBLE_MAX: u64 = 1 << 53;

/// A double prints no more digits.
const DOUBLE_DIGITS_MAX: usize = 17;

/// Whether a value is a number.
pub fn is_number(text: &str) -> bool {
    matches!(text.as_bytes().first(), Some(b'-' | b'0'..=b'9'))
}

/// Whether a value is a number with a point or an exponent.
pub fn is_fraction(text: &str) -> bool {
    is_number(text) && text.contains(['.', 'e', 'E'])
}

/// The double that a program may have printed as this number. Programs differ in the last digit:
/// C prints 0.1 as 0.10000000000000001. `None` for a number with more digits, and for other values.
pub fn printed_double(text: &str) -> Option<f64> {
    if !is_fraction(text) {
        let whole = text.parse::<i64>().ok()?;
        return (whole.unsigned_abs() <= EXACT_DOUBLE_MAX).then_some(whole as f64);
    }
    let digit_count = significant_digits(text).count();
    let number = text.parse::<f64>().ok()?;
    let is_in_range = number.is_finite() && (number != 0.0 || digit_count == 0);
    (is_in_range && digit_count <= DOUBLE_DIGITS_MAX).then_some(number)
}

/// Like [`printed_double`], but only if the double gives the same digits again when it is printed with as many. For
/// example, 99999999999999.99 gives `None`, as its double prints as 99999999999999.98.
pub fn lossless_double(text: &str) -> Option<f64> {
    let number = printed_double(text)?;
    let precision = significant_digits(text).count().saturating_sub(1);
    let is_lossless = exact_double(text).is_some()
        || significant_digits(&format!("{number:.precision$e}")).eq(significant_digits(text));
    is_lossless.then_some(number)
}

/// Whether the number that `serde_json` has read from a text prints with other digits, or as a double in place of an
/// integer beyond 64 bits.
pub(crate) fn is_rounded(read: &serde_json::Number, text: &str) -> bool {
    let is_long_integer = !is_fraction(text) && text.len() > DOUBLE_DIGITS_MAX;
    read.is_f64() && (is_long_integer || !significant_digits(&read.to_string()).eq(significant_digits(text)))
}

/// A number as a value that is written with the same digits again.
pub(super) fn exact_value(text: &str) -> Value {
    // An integer would lose the sign of -0.
    let value = match is_fraction(text) || text == "-0" {
        true => exact_double(text).map(Value::Float),
        false => text.parse().ok().map(Value::Int),
    };
    value.unwrap_or_else(|| Value::BigNumber(text.into()))
}

/// The double whose shortest text has the digits of this number; `None` if there is no such double.
fn exact_double(text: &str) -> Option<f64> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    // A normal double keeps any 15 digits, so a short number needs no printing.
    if number.is_normal() && text.len() <= f64::DIGITS as usize {
        return Some(number);
    }
    let mut buffer = Cursor::new([0; 32]);
    write!(buffer, "{number:e}").ok()?;
    let shortest = std::str::from_utf8(&buffer.get_ref()[..buffer.position() as usize]).ok()?;
    significant_digits(shortest)
        .eq(significant_digits(text))
        .then_some(number)
}

/// The digits before the exponent, without the zeros at either end.
fn significant_digits(text: &str) -> impl Iterator<Item = u8> {
    let mantissa = text.split(['e', 'E']).next().unwrap_or(text);
    mantissa
        .trim_matches(['-', '0', '.'])
        .bytes()
        .filter(u8::is_ascii_digit)
}
