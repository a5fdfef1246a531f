//! Values of a key's column that its field cannot hold exactly, so that different rows would share a key. Pure.
//!
//! The key of such a row has Debezium's fields, and the further field [`EXACT_KEY`] with those values as text. The keys
//! of all other rows equal Debezium's, also in their schema.

/// The field that tells apart keys whose other fields are equal.
pub(crate) const EXACT_KEY: &str = "__exact_key";

/// Why different values of a key's column become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyLoss {
    ZeroDate,
    Century,
    Microseconds,
    Digits,
    Boolean,
    DuplicateCharacter,
}

/// A value that its field does not hold exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InexactValue {
    pub loss: KeyLoss,
    /// The exact value. It is the same in a snapshot and in the log.
    pub text: String,
}

impl InexactValue {
    /// The loss if a decimal becomes a double. Of all decimals that become one double, the one that it prints as is exact.
    pub(crate) fn of_decimal(text: &str) -> Option<InexactValue> {
        let text = match text.contains('.') {
            true => text.trim_end_matches('0').trim_end_matches('.'),
            false => text,
        };
        let printed = text.parse::<f64>().ok()?.to_string();
        let is_rounded = text.contains(|digit| matches!(digit, '1'..='9'))
            && printed.trim_start_matches(['-', '0']) != text.trim_start_matches(['-', '0']);
        is_rounded.then(|| InexactValue {
            loss: KeyLoss::Digits,
            text: text.to_owned(),
        })
    }
}

impl KeyLoss {
    /// The warning for a connector that `shares_keys`, or that adds [`EXACT_KEY`].
    pub(crate) fn warning(self, table: &str, column: &str, shares_keys: bool) -> String {
        let loss = match self {
            KeyLoss::ZeroDate => "all dates with zeros become one value; give those rows real dates",
            KeyLoss::Century => "years below 100 are moved; enable.time.adjuster=false keeps them",
            KeyLoss::Microseconds => {
                "microseconds are cut off; time.precision.mode=adaptive_time_microseconds keeps them"
            }
            KeyLoss::Digits => "digits are rounded; decimal.handling.mode=precise or string keeps them",
            KeyLoss::Boolean => "all numbers but 0 become true; leave it out of the converter's selector",
            KeyLoss::DuplicateCharacter => "a character has two codes; convert the column to utf8mb4",
        };
        match shares_keys {
            true => format!(
                "different rows of {table} may share a key until you reset the offsets. In its column {column}, {loss}"
            ),
            false => format!(
                "some keys of {table} have the field {EXACT_KEY}, without which different rows may share a key. In its \
                 column {column}, {loss}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_of_the_decimals_that_become_a_double_is_exact() {
        for (decimal, expected) in [
            ("9007199254740992", None),
            ("9007199254740993", Some("9007199254740993")),
            ("100000000000000000000000000000", None),
            ("-0.1000", None),
            ("-0.100000000000000000010", Some("-0.10000000000000000001")),
            ("007.50", None),
            ("0.00", None),
            ("NaN", None),
            ("-Infinity", None),
        ] {
            let exact = InexactValue::of_decimal(decimal).map(|inexact| inexact.text);
            assert_eq!(exact.as_deref(), expected, "{decimal}");
        }
    }
}
