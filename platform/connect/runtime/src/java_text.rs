//! The texts that Java and Kafka Connect give to numbers and times. Pure.

use klamm_formats::time::{DAY_MS, Pattern, Zone};

use crate::data::{Schema, Value, logical};

/// `Float.toString` or `Double.toString`.
pub fn float(number: f64, is_single: bool) -> String {
    let is_plain = number == 0.0 || !number.is_finite() || (1e-3..1e7).contains(&number.abs());
    let text = match (is_plain, is_single) {
        (true, true) => format!("{:?}", number as f32),
        (true, false) => format!("{number:?}"),
        (false, true) => format!("{:E}", number as f32),
        (false, false) => format!("{number:E}"),
    };
    match text.contains('.') {
        true => text,
        false => text.replace('E', ".0E").replace("inf", "Infinity"),
    }
}

/// `BigDecimal.toString`, which has an exponent for a negative scale and for a number below 0.000001.
///
/// # Errors
/// If it has too many digits.
pub(crate) fn decimal(unscaled: &[u8], scale: i32) -> Result<String, String> {
    let whole = klamm_formats::decimal::checked_text(unscaled, 0)?;
    let digits = whole.trim_start_matches('-');
    let exponent = digits.len() as i64 - 1 - i64::from(scale);
    if scale >= 0 && exponent >= -6 {
        return klamm_formats::decimal::checked_text(unscaled, scale);
    }
    let (first, rest) = whole.split_at(whole.len() - digits.len() + 1);
    let point = if rest.is_empty() { "" } else { "." };
    Ok(format!("{first}{point}{rest}E{exponent:+}"))
}

/// A Date, Time or Timestamp as Kafka's `Values` writes it, in UTC; `None` for other values.
///
/// That class looks only at the number, and so drops the date of everything before 2 January 1970. Here the schema decides
/// whether there is a date.
pub(crate) fn time(schema: Option<&Schema>, value: &Value) -> Option<String> {
    let Value::Int(number) = *value else { return None };
    let (ms, pattern) = match schema?.name.as_deref()? {
        logical::DATE => (number.checked_mul(DAY_MS)?, "yyyy-MM-dd"),
        logical::TIME => (number, "HH:mm:ss.SSS'Z'"),
        logical::TIMESTAMP if number % DAY_MS == 0 => (number, "yyyy-MM-dd"),
        logical::TIMESTAMP => (number, "yyyy-MM-dd'T'HH:mm:ss.SSS'Z'"),
        _ => return None,
    };
    Some(Pattern::simple(pattern, 0).ok()?.format(ms, Zone::UTC))
}
