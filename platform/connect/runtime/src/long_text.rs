//! Shortens another system's error for a status. Pure.

use std::borrow::Cow;

/// How many characters are kept at each end.
const END_CHARACTERS: usize = 500;

/// The text without its middle, if it is long. Servers put the cause before or after the statement, schema or value that they quote.
pub fn shortened(text: &str) -> Cow<'_, str> {
    let mut starts = text.char_indices().map(|(at, _)| at);
    match (starts.nth(END_CHARACTERS), starts.nth_back(END_CHARACTERS - 1)) {
        (Some(head), Some(tail)) => format!("{} [...] {}", &text[..head], &text[tail..]).into(),
        _ => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_ends() {
        let whole = "é".repeat(2 * END_CHARACTERS);
        assert_eq!(shortened(&whole), whole);
        let long = format!("refused: {whole} because of the level");
        let short = shortened(&long);
        assert!(short.starts_with("refused: é") && short.ends_with("é because of the level"));
        assert_eq!(short.chars().count(), 2 * END_CHARACTERS + " [...] ".len());
    }
}
