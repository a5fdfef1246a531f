//! Numeric functions.

use bigdecimal::{BigDecimal, RoundingMode, Signed, ToPrimitive};

use super::{Definition, Outcome, Run, double, string, whole};
use crate::expression::Context;
use crate::value::{Value, decimal_from_double};

/// How many elements GENERATE_SERIES may return.
const SERIES_MAX: i128 = 100_000;

const EARTH_RADIUS_KM: f64 = 6371.0;
const EARTH_RADIUS_MILES: f64 = 3959.0;

macro_rules! of_double {
    ($name:literal, $about:literal, $function:expr) => {
        Definition {
            name: $name,
            about: $about,
            forms: &[(
                "DOUBLE -> DOUBLE",
                Run::Strict(|a, _| Ok(Value::Double($function(double(a, 0))))),
            )],
        }
    };
}

pub(super) const ALL: &[Definition] = &[
    Definition {
        name: "ABS",
        about: "The absolute value",
        forms: &[
            ("INTEGER -> INTEGER", Run::Strict(|a, _| Ok(positive(&a[0])))),
            ("BIGINT -> BIGINT", Run::Strict(|a, _| Ok(positive(&a[0])))),
            ("DOUBLE -> DOUBLE", Run::Strict(|a, _| Ok(positive(&a[0])))),
            ("DECIMAL -> DECIMAL", Run::Strict(|a, _| Ok(positive(&a[0])))),
        ],
    },
    of_double!("ACOS", "The arc cosine, in radians", f64::acos),
    of_double!("ASIN", "The arc sine, in radians", f64::asin),
    of_double!("ATAN", "The arc tangent, in radians", f64::atan),
    of_double!("CBRT", "The cube root", f64::cbrt),
    of_double!("COS", "The cosine of radians", f64::cos),
    of_double!("COSH", "The hyperbolic cosine", f64::cosh),
    of_double!("COT", "The cotangent of radians", |x: f64| 1.0 / x.tan()),
    of_double!("DEGREES", "Radians in degrees", f64::to_degrees),
    of_double!("EXP", "e to the power of a number", f64::exp),
    of_double!("LN", "The natural logarithm", f64::ln),
    of_double!("RADIANS", "Degrees in radians", f64::to_radians),
    of_double!("SIN", "The sine of radians", f64::sin),
    of_double!("SINH", "The hyperbolic sine", f64::sinh),
    of_double!("SQRT", "The square root", f64::sqrt),
    of_double!("TAN", "The tangent of radians", f64::tan),
    of_double!("TANH", "The hyperbolic tangent", f64::tanh),
    Definition {
        name: "ATAN2",
        about: "The arc tangent of y / x, in radians",
        forms: &[(
            "DOUBLE, DOUBLE -> DOUBLE",
            Run::Strict(|a, _| Ok(Value::Double(double(a, 0).atan2(double(a, 1))))),
        )],
    },
    Definition {
        name: "LOG",
        about: "The natural logarithm, or the one to the base given first",
        forms: &[
            (
                "DOUBLE -> DOUBLE",
                Run::Strict(|a, _| Ok(Value::Double(double(a, 0).ln()))),
            ),
            (
                "DOUBLE, DOUBLE -> DOUBLE",
                Run::Strict(|a, _| Ok(Value::Double(logarithm(double(a, 0), double(a, 1))))),
            ),
        ],
    },
    Definition {
        name: "POWER",
        about: "A number to the power of another",
        forms: &[(
            "DOUBLE, DOUBLE -> DOUBLE",
            Run::Strict(|a, _| Ok(Value::Double(double(a, 0).powf(double(a, 1))))),
        )],
    },
    Definition {
        name: "PI",
        about: "The circumference of a circle by its diameter",
        forms: &[(
            "-> DOUBLE",
            Run::Plain(|_, _| Ok(Value::Double(std::f64::consts::PI))),
        )],
    },
    Definition {
        name: "RANDOM",
        about: "A random number from 0.0 to below 1.0",
        forms: &[("-> DOUBLE", Run::Plain(random))],
    },
    Definition {
        name: "SIGN",
        about: "-1, 0 or 1, as a number is below, at or above zero",
        forms: &[("DOUBLE -> INTEGER", Run::Strict(sign))],
    },
    Definition {
        name: "CEIL",
        about: "The least whole number that is not below a number",
        forms: &[
            ("INTEGER -> INTEGER", Run::Strict(|a, _| Ok(a[0].clone()))),
            ("BIGINT -> BIGINT", Run::Strict(|a, _| Ok(a[0].clone()))),
            (
                "DOUBLE -> DOUBLE",
                Run::Strict(|a, _| Ok(Value::Double(double(a, 0).ceil()))),
            ),
            (
                "DECIMAL -> DECIMAL",
                Run::Strict(|a, _| Ok(round(&a[0], 0, RoundingMode::Ceiling))),
            ),
        ],
    },
    Definition {
        name: "FLOOR",
        about: "The greatest whole number that is not above a number",
        forms: &[
            ("INTEGER -> INTEGER", Run::Strict(|a, _| Ok(a[0].clone()))),
            ("BIGINT -> BIGINT", Run::Strict(|a, _| Ok(a[0].clone()))),
            (
                "DOUBLE -> DOUBLE",
                Run::Strict(|a, _| Ok(Value::Double(double(a, 0).floor()))),
            ),
            (
                "DECIMAL -> DECIMAL",
                Run::Strict(|a, _| Ok(round(&a[0], 0, RoundingMode::Floor))),
            ),
        ],
    },
    Definition {
        name: "ROUND",
        about: "A number with as many digits behind the point, none unless told; halves go up",
        forms: &[
            ("INTEGER -> INTEGER", Run::Strict(|a, _| Ok(a[0].clone()))),
            ("BIGINT -> BIGINT", Run::Strict(|a, _| Ok(a[0].clone()))),
            ("DOUBLE -> BIGINT", Run::Strict(|a, _| Ok(nearest(double(a, 0))))),
            (
                "DECIMAL -> WHOLE",
                Run::Strict(|a, _| Ok(without_digits(half_up(&a[0], 0)))),
            ),
            (
                "INTEGER, INTEGER -> INTEGER",
                Run::Strict(|a, _| Ok(integral(a, half_up))),
            ),
            (
                "BIGINT, INTEGER -> BIGINT",
                Run::Strict(|a, _| Ok(integral(a, half_up))),
            ),
            (
                "DOUBLE, INTEGER -> DOUBLE",
                Run::Strict(|a, _| Ok(in_digits(a, half_up))),
            ),
            (
                "DECIMAL, INTEGER -> DECIMAL",
                Run::Strict(|a, _| Ok(half_up(&a[0], whole(a, 1)))),
            ),
        ],
    },
    Definition {
        name: "TRUNC",
        about: "A number cut off behind as many digits, all behind the point unless told",
        forms: &[
            ("INTEGER -> INTEGER", Run::Strict(|a, _| Ok(a[0].clone()))),
            ("BIGINT -> BIGINT", Run::Strict(|a, _| Ok(a[0].clone()))),
            (
                "DOUBLE -> BIGINT",
                Run::Strict(|a, _| Ok(Value::BigInt(double(a, 0) as i64))),
            ),
            (
                "DECIMAL -> WHOLE",
                Run::Strict(|a, _| Ok(without_digits(cut(&a[0], 0)))),
            ),
            (
                "INTEGER, INTEGER -> INTEGER",
                Run::Strict(|a, _| Ok(integral(a, cut))),
            ),
            (
                "BIGINT, INTEGER -> BIGINT",
                Run::Strict(|a, _| Ok(integral(a, cut))),
            ),
            (
                "DOUBLE, INTEGER -> DOUBLE",
                Run::Strict(|a, _| Ok(in_digits(a, cut))),
            ),
            (
                "DECIMAL, INTEGER -> DECIMAL",
                Run::Strict(|a, _| Ok(cut(&a[0], whole(a, 1)))),
            ),
        ],
    },
    Definition {
        name: "GREATEST",
        about: "The greatest of the values that are not NULL",
        forms: &[
            ("INTEGER, INTEGER... -> INTEGER", Run::Plain(greatest)),
            ("BIGINT, BIGINT... -> BIGINT", Run::Plain(greatest)),
            ("DECIMAL, DECIMAL... -> DECIMAL", Run::Plain(greatest)),
            ("DOUBLE, DOUBLE... -> DOUBLE", Run::Plain(greatest)),
            ("STRING, STRING... -> STRING", Run::Plain(greatest)),
            ("BYTES, BYTES... -> BYTES", Run::Plain(greatest)),
            ("DATE, DATE... -> DATE", Run::Plain(greatest)),
            ("TIME, TIME... -> TIME", Run::Plain(greatest)),
            ("TIMESTAMP, TIMESTAMP... -> TIMESTAMP", Run::Plain(greatest)),
        ],
    },
    Definition {
        name: "LEAST",
        about: "The least of the values that are not NULL",
        forms: &[
            ("INTEGER, INTEGER... -> INTEGER", Run::Plain(least)),
            ("BIGINT, BIGINT... -> BIGINT", Run::Plain(least)),
            ("DECIMAL, DECIMAL... -> DECIMAL", Run::Plain(least)),
            ("DOUBLE, DOUBLE... -> DOUBLE", Run::Plain(least)),
            ("STRING, STRING... -> STRING", Run::Plain(least)),
            ("BYTES, BYTES... -> BYTES", Run::Plain(least)),
            ("DATE, DATE... -> DATE", Run::Plain(least)),
            ("TIME, TIME... -> TIME", Run::Plain(least)),
            ("TIMESTAMP, TIMESTAMP... -> TIMESTAMP", Run::Plain(least)),
        ],
    },
    Definition {
        name: "GENERATE_SERIES",
        about: "An array of whole numbers from one to another, in steps of 1 unless told",
        forms: &[
            ("INTEGER, INTEGER -> ARRAY<INTEGER>", Run::Strict(series)),
            ("INTEGER, INTEGER, INTEGER -> ARRAY<INTEGER>", Run::Strict(series)),
            ("BIGINT, BIGINT -> ARRAY<BIGINT>", Run::Strict(series)),
            ("BIGINT, BIGINT, INTEGER -> ARRAY<BIGINT>", Run::Strict(series)),
        ],
    },
    Definition {
        name: "GEO_DISTANCE",
        about: "The distance between two places given by latitude and longitude, in kilometres, or in 'MILES'",
        forms: &[
            ("DOUBLE, DOUBLE, DOUBLE, DOUBLE -> DOUBLE", Run::Strict(distance)),
            (
                "DOUBLE, DOUBLE, DOUBLE, DOUBLE, STRING -> DOUBLE",
                Run::Plain(|a, context| {
                    let known = a[..4].iter().all(|place| !place.is_null());
                    if known {
                        distance(a, context)
                    } else {
                        Ok(Value::Null)
                    }
                }),
            ),
        ],
    },
];

fn positive(value: &Value) -> Value {
    match value {
        Value::Integer(number) => Value::Integer(number.wrapping_abs()),
        Value::BigInt(number) => Value::BigInt(number.wrapping_abs()),
        Value::Double(number) => Value::Double(number.abs()),
        Value::Decimal(number) => Value::decimal(number.abs()),
        _ => Value::Null,
    }
}

fn logarithm(base: f64, value: f64) -> f64 {
    if base <= 0.0 || base.total_cmp(&1.0).is_eq() {
        return f64::NAN;
    }
    if base.total_cmp(&10.0).is_eq() {
        value.log10()
    } else {
        value.ln() / base.ln()
    }
}

fn random(_: &[Value], context: &Context) -> Outcome {
    Ok(Value::Double(
        (context.random() >> 11) as f64 / (1u64 << 53) as f64,
    ))
}

fn sign(a: &[Value], _: &Context) -> Outcome {
    let number = double(a, 0);
    Ok(Value::Integer(i32::from(number > 0.0) - i32::from(number < 0.0)))
}

fn nearest(number: f64) -> Value {
    Value::BigInt((number + 0.5).floor() as i64)
}

/// Rounds to a number of digits, but keeps the value's scale.
fn round(value: &Value, digits: i64, mode: RoundingMode) -> Value {
    let Value::Decimal(number) = value else {
        return Value::Null;
    };
    let (_, scale) = number.as_bigint_and_exponent();
    let digits = digits.clamp(-1000, scale.max(0));
    Value::decimal(number.with_scale_round(digits, mode).with_scale(scale))
}

fn half_up(value: &Value, digits: i64) -> Value {
    let negative = matches!(value, Value::Decimal(number) if number.is_negative());
    round(
        value,
        digits,
        if negative {
            RoundingMode::HalfDown
        } else {
            RoundingMode::HalfUp
        },
    )
}

/// Converts to a decimal without digits after the point.
fn without_digits(value: Value) -> Value {
    match value {
        Value::Decimal(number) => Value::decimal(number.with_scale(0)),
        other => other,
    }
}

fn cut(value: &Value, digits: i64) -> Value {
    round(value, digits, RoundingMode::Down)
}

fn in_digits(a: &[Value], rounding: fn(&Value, i64) -> Value) -> Value {
    let number = double(a, 0);
    match decimal_from_double(number) {
        Some(decimal) => match rounding(&Value::decimal(decimal), whole(a, 1)) {
            Value::Decimal(rounded) => Value::Double(rounded.to_f64().unwrap_or(number)),
            other => other,
        },
        None => Value::Double(number),
    }
}

fn integral(a: &[Value], rounding: fn(&Value, i64) -> Value) -> Value {
    let decimal = Value::decimal(BigDecimal::from(whole(a, 0)));
    let Value::Decimal(rounded) = rounding(&decimal, whole(a, 1).min(0)) else {
        return Value::Null;
    };
    match (&a[0], rounded.to_i64()) {
        (Value::Integer(_), Some(number)) => Value::Integer(number as i32),
        (_, Some(number)) => Value::BigInt(number),
        (other, None) => other.clone(),
    }
}

fn greatest(a: &[Value], _: &Context) -> Outcome {
    Ok(a.iter()
        .filter(|value| !value.is_null())
        .max()
        .cloned()
        .unwrap_or_default())
}

fn least(a: &[Value], _: &Context) -> Outcome {
    Ok(a.iter()
        .filter(|value| !value.is_null())
        .min()
        .cloned()
        .unwrap_or_default())
}

fn series(a: &[Value], _: &Context) -> Outcome {
    let (start, end) = (i128::from(whole(a, 0)), i128::from(whole(a, 1)));
    let step = if a.len() == 3 {
        i128::from(whole(a, 2))
    } else {
        (end - start).signum()
    };
    if start == end {
        return Ok(Value::array([a[0].clone()]));
    }
    if step == 0 {
        return Err("GENERATE_SERIES step cannot be zero".to_owned());
    }
    if (end > start) != (step > 0) {
        return Err("GENERATE_SERIES step has wrong sign".to_owned());
    }
    let count = (end - start) / step + 1;
    if count > SERIES_MAX {
        return Err(format!(
            "GENERATE_SERIES makes at most {SERIES_MAX} elements, and not {count}"
        ));
    }
    let small = matches!(a[0], Value::Integer(_));
    let number = |i| {
        let number = i64::try_from(start + i * step).unwrap_or(0);
        if small {
            Value::Integer(number as i32)
        } else {
            Value::BigInt(number)
        }
    };
    Ok(Value::array((0..count).map(number)))
}

fn distance(a: &[Value], _: &Context) -> Outcome {
    let radius = match a
        .get(4)
        .and_then(Value::as_text)
        .unwrap_or("KM")
        .to_uppercase()
        .as_str()
    {
        "KM" | "KILOMETER" | "KILOMETERS" | "KILOMETRE" | "KILOMETRES" => EARTH_RADIUS_KM,
        "MI" | "MILE" | "MILES" => EARTH_RADIUS_MILES,
        _ => {
            let unit = string(a, 4);
            return Err(format!(
                "GeoDistance function units parameter must be one of [MILE, MILES, KM, KILOMETER, ...]. Values are case-insensitive. Input unit: {unit}"
            ));
        }
    };
    let (lat1, lon1, lat2, lon2) = (double(a, 0), double(a, 1), double(a, 2), double(a, 3));
    if !(-90.0..=90.0).contains(&lat1) || !(-90.0..=90.0).contains(&lat2) {
        return Err(
            "valid latitude values for GeoDistance function are in the range of -90 to 90 decimal degrees"
                .to_owned(),
        );
    }
    if !(-180.0..=180.0).contains(&lon1) || !(-180.0..=180.0).contains(&lon2) {
        return Err(
            "valid longitude values for GeoDistance function are in the range of -180 to 180 decimal degrees"
                .to_owned(),
        );
    }
    let (delta_lat, delta_lon) = ((lat2 - lat1).to_radians(), (lon2 - lon1).to_radians());
    let half = (delta_lat / 2.0).sin().powi(2)
        + (delta_lon / 2.0).sin().powi(2) * lat1.to_radians().cos() * lat2.to_radians().cos();
    Ok(Value::Double(
        radius * 2.0 * half.sqrt().atan2((1.0 - half).sqrt()),
    ))
}
