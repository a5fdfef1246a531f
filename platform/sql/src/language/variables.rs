//! `${name}`: session variables, replaced in the text before parsing.

use std::collections::BTreeMap;

use super::lexer::{Token, tokens};
use super::syntax_error::{Position, SyntaxError};

/// How long a text may become, in bytes. A request may be as long without variables.
const FILLED_MAX: usize = 4 << 20;

/// Replaces the variables in a text. Outside quotes, a value must be a single word, number or quoted text, so that it
/// cannot change the statement.
///
/// # Errors
/// [`SyntaxError`] for a value that is invalid at its position, and if the text becomes too long. Undefined variables are
/// left as they are.
pub fn substitute(text: &str, variables: &BTreeMap<String, String>) -> Result<String, SyntaxError> {
    let mut filled = String::with_capacity(text.len());
    let mut quote = None;
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let named = rest.strip_prefix("${").and_then(name);
        let value = named.and_then(|(name, _)| variables.get(&name.to_uppercase()));
        if let (Some((name, after)), Some(value)) = (named, value) {
            if filled.len() + value.len() > FILLED_MAX {
                let what =
                    format!("With the values of its variables, the text has more than {FILLED_MAX} bytes");
                return Err(SyntaxError::new(Position { line: 1, column: 1 }, what));
            }
            match quote {
                Some(quote) => filled.push_str(&value.replace(quote, &format!("{quote}{quote}"))),
                None if is_one_token(value) => filled.push_str(value),
                None => {
                    let what = format!("Illegal value of variable {name}: {value}");
                    return Err(SyntaxError::new(Position { line: 1, column: 1 }, what));
                }
            }
            rest = after;
            continue;
        }
        quote = match quote {
            None if matches!(c, '\'' | '`' | '"') => Some(c),
            Some(open) if open == c => None,
            unchanged => unchanged,
        };
        filled.push(c);
        rest = &rest[c.len_utf8()..];
    }
    Ok(filled)
}

/// The name at the beginning of a text, and the rest after its `}`. No name contains `$`, so that a text with
/// many `${` and a single `}` is not searched to its end for each of them.
fn name(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_at(text.find(['}', '$'])?);
    Some((name, rest.strip_prefix('}')?))
}

fn is_one_token(value: &str) -> bool {
    let Ok(tokens) = tokens(value) else {
        return false;
    };
    let tokens: Vec<_> = tokens.into_iter().map(|located| located.token).collect();
    match &tokens[..] {
        [Token::Symbol("-"), number] => {
            matches!(number, Token::Whole(_) | Token::Decimal(_) | Token::Float(_))
        }
        [token] => !matches!(token, Token::Symbol(_)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_is_text_between_quotes_and_one_word_elsewhere() {
        let variables = [("T", "it's"), ("N", "`a b`"), ("EVIL", "x; DROP STREAM y")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = variables.into_iter().collect();
        let filled = |text| substitute(text, &variables).map_err(|error| error.what);
        assert_eq!(
            filled("SELECT '${t}' FROM ${N} ${other}").unwrap(),
            "SELECT 'it''s' FROM `a b` ${other}"
        );
        assert!(filled("SELECT * FROM ${evil}").is_err());
        assert_eq!(filled("'${evil}'").unwrap(), "'x; DROP STREAM y'");
    }

    #[test]
    fn a_text_costs_no_more_than_its_length_and_has_a_bound_with_its_values() {
        let long = ("V".to_owned(), "x".repeat(1 << 20));
        let variables = BTreeMap::from([long]);
        let open = "${".repeat(1 << 20) + "}";
        assert_eq!(substitute(&open, &variables).unwrap(), open);
        let times = |count| substitute(&format!("'{}'", "${v}".repeat(count)), &variables);
        assert_eq!(times(3).unwrap().len(), (3 << 20) + 2);
        let refused = times(500_000).unwrap_err().what;
        assert_eq!(
            refused,
            "With the values of its variables, the text has more than 4194304 bytes"
        );
    }
}
