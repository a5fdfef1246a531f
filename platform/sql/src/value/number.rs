//! Formats and rounds numbers like ksqlDB.

use std::str::FromStr;

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, RoundingMode};

use crate::types::{DecimalDigits, PRECISION_MAX};

/// Formats a double like Java: `1.0`, `1.5E10`, `NaN`.
pub(crate) fn double_text(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    let size = number.abs();
    if size == 0.0 || (1e-3..1e7).contains(&size) {
        return format!("{number:?}");
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let point = if digits.contains('.') { "" } else { ".0" };
    format!("{digits}{point}E{exponent}")
}

/// The decimal with the same digits as a double; `None` for infinity and NaN.
pub(crate) fn decimal_from_double(number: f64) -> Option<BigDecimal> {
    number
        .is_finite()
        .then(|| BigDecimal::from_str(&format!("{number:e}")).ok())?
}

/// Parses a decimal in any form that Java accepts; `None` for other text, or if the number would need very many
/// digits.
pub(crate) fn decimal_from_text(text: &str) -> Option<BigDecimal> {
    let plain = text.bytes().all(|b| b.is_ascii_digit() || b"+-.eE".contains(&b));
    // Parsing takes quadratic time.
    if !plain || text.is_empty() || text.len() > 3 * PRECISION_MAX as usize {
        return None;
    }
    let found = BigDecimal::from_str(text).ok()?;
    let (_, scale) = found.as_bigint_and_exponent();
    let bound = i64::from(PRECISION_MAX);
    (-bound..=bound).contains(&scale).then_some(found)
}

/// Rounds to `scale` digits after the point, half away from zero.
pub(crate) fn round_half_up(number: &BigDecimal, scale: u32) -> BigDecimal {
    number.with_scale_round(i64::from(scale), RoundingMode::HalfUp)
}

/// Converts a decimal to the precision and scale of a type.
///
/// # Errors
/// If it has more digits before the point than the type.
pub(crate) fn to_digits(number: &BigDecimal, digits: DecimalDigits) -> Result<BigDecimal, String> {
    let found = round_half_up(number, digits.scale);
    let (whole, _) = found.as_bigint_and_exponent();
    let limit = BigInt::from(10).pow(digits.precision);
    if whole < limit && whole > -limit {
        return Ok(found);
    }
    let DecimalDigits { precision, scale } = digits;
    Err(format!(
        "Numeric field overflow: A field with precision {precision} and scale {scale} must round to an absolute value less than 10^{}. Got {}",
        precision - scale,
        number.to_plain_string()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_written_as_java_writes_them() {
        let cases = [
            (0.0, "0.0"),
            (-0.0, "-0.0"),
            (100.0, "100.0"),
            (0.001, "0.001"),
            (1e7, "1.0E7"),
            (9_999_999.0, "9999999.0"),
            (1.5e-4, "1.5E-4"),
            (1.234_567_898_765_432e16, "1.234567898765432E16"),
            (f64::NAN, "NaN"),
            (f64::NEG_INFINITY, "-Infinity"),
        ];
        for (number, text) in cases {
            assert_eq!(double_text(number), text);
        }
    }

    #[test]
    fn a_decimal_that_would_take_many_digits_is_none() {
        assert!(decimal_from_text("1e100000000").is_none());
        assert!(decimal_from_text("1e-100000000").is_none());
        assert!(decimal_from_text("1_0").is_none());
        assert!(decimal_from_text(&"1".repeat(10_000)).is_none());
        assert_eq!(decimal_from_text("-1.50").unwrap().to_plain_string(), "-1.50");
    }

    #[test]
    fn a_decimal_too_large_for_its_type_is_an_error() {
        let decimal = |text: &str| BigDecimal::from_str(text).unwrap();
        assert_eq!(
            to_digits(&decimal("9.995"), DecimalDigits::new(4, 2)).unwrap(),
            decimal("10.00")
        );
        assert!(
            to_digits(&decimal("99.995"), DecimalDigits::new(4, 2))
                .unwrap_err()
                .contains("10^2")
        );
    }
}
