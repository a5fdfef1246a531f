//! Regular expressions in the settings of connectors.

use regex::{Error, Regex};

/// The longest pattern. The parser takes some thousand times its length in memory, before any other limit applies.
const BYTES_MAX: usize = 4 << 10;

/// Compiles a pattern that has to match a whole name, as in Java.
pub(crate) fn whole(pattern: &str) -> Result<Regex, Error> {
    if pattern.len() > BYTES_MAX {
        return Err(Error::Syntax(format!(
            "a pattern has more than {BYTES_MAX} bytes"
        )));
    }
    Regex::new(&format!("^(?:{pattern})$"))
}

/// The same, in upper or lower case.
pub(crate) fn whole_in_any_case(pattern: &str) -> Result<Regex, Error> {
    whole(&format!("(?i){pattern}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_and_a_long_one_is_refused() {
        let either = whole_in_any_case("a|b").unwrap();
        assert!(either.is_match("B") && !either.is_match("ab"));
        assert!(whole(&"a".repeat(BYTES_MAX + 1)).is_err());
    }
}
