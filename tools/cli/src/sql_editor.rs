//! Help for the user of the SQL shell: completion of words, and the position of an error.

use std::collections::BTreeSet;

use rustyline::completion::Completer;
use serde_json::Value;

/// The statements whose responses have all names.
pub(crate) const LIST_NAMES: &str =
    "SHOW FUNCTIONS; SHOW STREAMS EXTENDED; SHOW TABLES EXTENDED; SHOW QUERIES;";

/// The words that Tab completes.
pub(crate) struct Completions(BTreeSet<String>);

impl Completions {
    /// Keywords, and the names in the responses to [`LIST_NAMES`].
    pub(crate) fn new(responses: &Value) -> Completions {
        let mut words: BTreeSet<_> = klamm_sql::keywords().map(str::to_owned).collect();
        let mut waiting = vec![responses];
        while let Some(value) = waiting.pop() {
            words.extend(value["name"].as_str().or(value["id"].as_str()).map(str::to_owned));
            waiting.extend(value.as_array().into_iter().flatten());
            waiting.extend(value.as_object().into_iter().flat_map(|members| members.values()));
        }
        Completions(words)
    }

    /// Where the last word of a text begins, and the words that may replace it, in the case that it was typed in.
    fn complete_word(&self, text: &str) -> (usize, Vec<String>) {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let start = text.trim_end_matches(is_plain).len();
        let begun = &text[start..];
        let fits = |word: &&String| {
            !begun.is_empty()
                && word
                    .get(..begun.len())
                    .is_some_and(|head| head.eq_ignore_ascii_case(begun))
        };
        let written = |word: &String| {
            if text[..start].ends_with('`') {
                format!("{word}`")
            } else if word.contains(|c: char| c.is_lowercase() || !is_plain(c)) {
                format!("`{word}`")
            } else if begun.contains(char::is_lowercase) {
                word.to_lowercase()
            } else {
                word.clone()
            }
        };
        (start, self.0.iter().filter(fits).map(written).collect())
    }
}

impl Completer for Completions {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.complete_word(&line[..at]))
    }
}

impl rustyline::hint::Hinter for Completions {
    type Hint = String;
}
impl rustyline::highlight::Highlighter for Completions {}
impl rustyline::validate::Validator for Completions {}
impl rustyline::Helper for Completions {}

/// An error message; if it names a position in the statement, with that line and a mark under the word.
pub(crate) fn with_error_marker(message: &str, statement: &str) -> String {
    let marked = || {
        let (line, rest) = match message.strip_prefix("line ") {
            Some(rest) => rest.split_once(':')?,
            None => message.split_once("Line: ")?.1.split_once(", Col: ")?,
        };
        let index = |number: &str| number.parse::<usize>().ok()?.checked_sub(1);
        // The server reports positions in the text after variable substitution.
        let line = statement
            .lines()
            .nth(index(line)?)
            .filter(|line| !line.contains("${"))?;
        let (at, _) = line.char_indices().nth(index(rest.split_once(':')?.0)?)?;
        let indent = line[..at].replace(|c| c != '\t', " ");
        let word = line[at..]
            .chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_');
        let message = message.split("\nStatement: ").next()?;
        Some(format!(
            "{message}\n  {line}\n  {indent}{}",
            "^".repeat(word.count().max(1))
        ))
    };
    marked().unwrap_or_else(|| message.to_owned())
}

/// The error of a statement that begins in a line of a script, with the script's line instead of the statement's.
pub(crate) fn in_script(message: &str, first_line: u32) -> String {
    let moved = || {
        let (word, end) = if message.starts_with("line ") {
            ("line ", ':')
        } else {
            ("Line: ", ',')
        };
        let line: u32 = message.split_once(word)?.1.split_once(end)?.0.parse().ok()?;
        let moved = line.checked_add(first_line - 1)?;
        Some(message.replace(&format!("{word}{line}{end}"), &format!("{word}{moved}{end}")))
    };
    moved().unwrap_or_else(|| format!("line {first_line}: {message}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_completed_as_the_parser_needs_it() {
        let words =
            Completions::new(&serde_json::json!([{ "name": "USERS", "fields": [{ "name": "userId" }] }]));
        assert_eq!(words.complete_word("SEL"), (0, vec!["SELECT".to_owned()]));
        assert_eq!(words.complete_word("é use").1, ["users", "`userId`"]);
        assert_eq!(words.complete_word("`useri").1, ["userId`"]);
    }

    #[test]
    fn only_a_place_that_exists_is_marked() {
        assert_eq!(
            with_error_marker("line 2:3: no\nStatement: x", "a\né word;"),
            "line 2:3: no\n  é word;\n    ^^^^"
        );
        for message in ["line 9:1: no", "Line: 1, Col: 99: no", "line 0:0: no", "no"] {
            assert_eq!(with_error_marker(message, "a;"), message);
        }
    }

    #[test]
    fn an_error_in_a_script_has_the_line_of_the_script() {
        assert_eq!(
            in_script("line 2:3: near 'x' at line 2:3", 10),
            "line 11:3: near 'x' at line 11:3"
        );
        assert_eq!(in_script("Line: 1, Col: 8: no", 10), "Line: 10, Col: 8: no");
        assert_eq!(in_script("S does not exist", 10), "line 10: S does not exist");
    }
}
