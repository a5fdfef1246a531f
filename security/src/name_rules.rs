//! `ssl.principal.mapping.rules`: from the distinguished name in a client's certificate to a user name.
//!
//! ```text
//! RULE:^CN=([^,]+),.*$/$1/L, RULE:.*O=Partners.*/partner/, DEFAULT
//! ```
//! The first rule whose pattern matches the *whole* name decides. `$1` is a group of the pattern, `L` and `U` convert
//! to lower and upper case, `\` escapes the next character, and DEFAULT keeps the name unchanged.

use regex::Regex;

/// Rules, in order.
#[derive(Clone, Debug)]
pub struct NameRules {
    rules: Vec<MappingRule>,
}

impl Default for NameRules {
    /// The rule DEFAULT.
    fn default() -> NameRules {
        NameRules {
            rules: vec![MappingRule::Default],
        }
    }
}

#[derive(Clone, Debug)]
enum MappingRule {
    Default,
    Replace {
        pattern: Regex,
        replacement: Vec<ReplacementPart>,
        case: CaseConversion,
    },
}

#[derive(Clone, Debug, PartialEq)]
enum ReplacementPart {
    Text(String),
    Group(usize),
}

#[derive(Clone, Copy, Debug)]
enum CaseConversion {
    Kept,
    Lower,
    Upper,
}

/// Why the rules are invalid.
#[derive(Debug, thiserror::Error)]
pub enum NameRuleError {
    /// It is neither DEFAULT nor RULE:pattern/replacement/ with an optional L or U.
    #[error("{0:?} is no rule: write DEFAULT, or RULE:pattern/replacement/ with L or U behind it or nothing")]
    Form(String),
    /// The pattern is not a supported regular expression.
    #[error(
        "the pattern of RULE:{pattern}/ cannot be used: {reason}. Look-around and back-references are not \
         supported, as they can take for ever on a name that a client chooses"
    )]
    Pattern {
        /// The pattern.
        pattern: String,
        /// Why the pattern is invalid.
        reason: String,
    },
}

impl NameRules {
    /// Parses a list of rules. An empty one is the same as DEFAULT.
    ///
    /// # Errors
    /// The first invalid rule.
    pub fn parse(text: &str) -> Result<NameRules, NameRuleError> {
        let mut rules = Vec::new();
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let wrong = || NameRuleError::Form(rest.to_owned());
            let behind = if let Some(behind) = rest.strip_prefix("DEFAULT") {
                rules.push(MappingRule::Default);
                behind
            } else if let Some(body) = rest.strip_prefix("RULE:") {
                let (pattern, body) = until_slash(body).ok_or_else(wrong)?;
                let (replacement, behind) = until_slash(body).ok_or_else(wrong)?;
                let (case, behind) = match behind.as_bytes().first() {
                    Some(b'L') => (CaseConversion::Lower, &behind[1..]),
                    Some(b'U') => (CaseConversion::Upper, &behind[1..]),
                    _ => (CaseConversion::Kept, behind),
                };
                rules.push(MappingRule::replace(pattern, replacement, case)?);
                behind
            } else {
                rest
            };
            let behind = behind.trim_start();
            rest = match behind.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if behind.is_empty() => behind,
                None => return Err(wrong()),
            };
        }
        Ok(if rules.is_empty() {
            NameRules::default()
        } else {
            NameRules { rules }
        })
    }

    /// The user name for a distinguished name; `None` if no rule matches, which refuses the connection.
    pub fn apply(&self, distinguished_name: &str) -> Option<String> {
        self.rules.iter().find_map(|rule| rule.apply(distinguished_name))
    }
}

impl MappingRule {
    fn replace(pattern: &str, replacement: &str, case: CaseConversion) -> Result<MappingRule, NameRuleError> {
        let whole = Regex::new(&format!("^(?:{pattern})$")).map_err(|error| NameRuleError::Pattern {
            pattern: pattern.to_owned(),
            // The last line has the reason; the lines before show the position.
            reason: error
                .to_string()
                .lines()
                .last()
                .unwrap_or_default()
                .trim()
                .to_owned(),
        })?;
        Ok(MappingRule::Replace {
            replacement: parse_replacement(replacement, whole.captures_len() - 1),
            pattern: whole,
            case,
        })
    }

    fn apply(&self, name: &str) -> Option<String> {
        let MappingRule::Replace {
            pattern,
            replacement,
            case,
        } = self
        else {
            return Some(name.to_owned());
        };
        let groups = pattern.captures(name)?;
        let group = |number: usize| groups.get(number).map_or("", |group| group.as_str());
        let made: String = replacement
            .iter()
            .map(|part| match part {
                ReplacementPart::Text(text) => text,
                ReplacementPart::Group(number) => group(*number),
            })
            .collect();
        Some(match case {
            CaseConversion::Kept => made,
            CaseConversion::Lower => made.to_lowercase(),
            CaseConversion::Upper => made.to_uppercase(),
        })
    }
}

/// Splits at the first slash without a backslash before it.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '/' => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
    None
}

/// Parses a replacement. `$123` takes the most digits that still name an existing group; if none does, it is
/// plain text.
fn parse_replacement(replacement: &str, groups: usize) -> Vec<ReplacementPart> {
    let mut chunks = Vec::new();
    let mut text = String::new();
    let mut rest = replacement;
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        if c == '\\' {
            let escaped = rest.chars().next();
            rest = &rest[escaped.map_or(0, char::len_utf8)..];
            text.extend(escaped);
            continue;
        }
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let group = (1..=digits).rev().filter(|_| c == '$').find_map(|length| {
            Some((
                length,
                rest[..length].parse().ok().filter(|group| *group <= groups)?,
            ))
        });
        match group {
            Some((length, group)) => {
                chunks.push(ReplacementPart::Text(std::mem::take(&mut text)));
                chunks.push(ReplacementPart::Group(group));
                rest = &rest[length..];
            }
            None => text.push(c),
        }
    }
    chunks.push(ReplacementPart::Text(text));
    chunks.retain(|part| *part != ReplacementPart::Text(String::new()));
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOB: &str = "CN=Bob,OU=Ops,O=Acme";

    #[track_caller]
    fn check(rules: &str, name: &str, expected: Option<&str>) {
        let rules = NameRules::parse(rules).unwrap();
        assert_eq!(rules.apply(name).as_deref(), expected);
    }

    #[test]
    fn the_first_pattern_that_matches_the_whole_name_decides() {
        check("RULE:^CN=([^,]+),.*$/$1/L", BOB, Some("bob"));
        check("RULE:^CN=Bob/x/", BOB, None);
        check("RULE:^CN=Bob/x/, DEFAULT", BOB, Some(BOB));
        check("RULE:^CN=(.*?),.*$/$1-$3/", BOB, Some("Bob-$3"));
        check("RULE:.*OU=(.*),O=(.*)$/$2.$1/U,DEFAULT", BOB, Some("ACME.OPS"));
        check("RULE:^CN=(.*?),.*$/$12/", BOB, Some("Bob2"));
        check("RULE:CN=a\\/b/a\\/b\\$1/", "CN=a/b", Some("a/b$1"));
    }

    #[test]
    fn blanks_and_empty_rules_do_not_matter() {
        check(" , DEFAULT ,, ", BOB, Some(BOB));
        check("", BOB, Some(BOB));
        check("DEFAULT", "", Some(""));
    }

    #[test]
    fn what_is_no_rule_is_refused() {
        for rules in [
            "default",
            "DEFAULT/L",
            "RULE:a/b",
            "RULE:a",
            "RULE:a/b/LU",
            "RULE:a/b/ x",
            "x",
        ] {
            assert!(
                matches!(NameRules::parse(rules), Err(NameRuleError::Form(_))),
                "{rules}"
            );
        }
        let error = NameRules::parse("RULE:^(?!CN)(.*)$/$1/").unwrap_err().to_string();
        assert!(
            error.contains("^(?!CN)(.*)$") && error.contains("Look-around"),
            "{error}"
        );
    }
}
