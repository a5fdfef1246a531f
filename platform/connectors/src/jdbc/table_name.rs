//! [`TableName`]: a table's name as a setting writes it, with or without quotes, a schema and a database. Pure.

/// One name between the dots.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NamePart {
    pub text: String,
    is_quoted: bool,
}

/// A table's name, without its quotes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TableName {
    /// In MySQL and ClickHouse, the database.
    pub schema: Option<String>,
    pub name: String,
}

impl TableName {
    /// Reads `TABLE`, `SCHEMA.TABLE` or `DATABASE.SCHEMA.TABLE`, where `database` is the one of a connection to PostgreSQL.
    /// Further dots belong to the table's name, as they do in a topic's.
    pub(crate) fn parse(text: &str, database: Option<&str>) -> TableName {
        TableName::from_parts(split_names(text, &['.']), database)
    }

    /// The same, with the names without quotes in lower case, as PostgreSQL reads them.
    pub(crate) fn parse_folded(text: &str, database: Option<&str>) -> TableName {
        let mut parts = split_names(text, &['.']);
        for part in parts.iter_mut().filter(|part| !part.is_quoted) {
            part.text.make_ascii_lowercase();
        }
        TableName::from_parts(parts, database)
    }

    fn from_parts(parts: Vec<NamePart>, database: Option<&str>) -> TableName {
        let mut names = Vec::from_iter(parts.into_iter().map(|part| part.text));
        if names.len() == 3 && database.is_some_and(|database| database.eq_ignore_ascii_case(&names[0])) {
            names.remove(0);
        }
        TableName {
            schema: (names.len() > 1).then(|| names.remove(0)),
            name: names.join("."),
        }
    }
}

/// Splits a text at the separators outside of quotes. A quote that does not enclose a whole name is one of its letters.
pub(super) fn split_names(mut text: &str, separators: &[char]) -> Vec<NamePart> {
    let mut parts = Vec::new();
    loop {
        let quoted = unquoted(text).filter(|(_, rest)| rest.is_empty() || rest.starts_with(separators));
        let is_quoted = quoted.is_some();
        let (name, rest) = quoted.unwrap_or_else(|| {
            let (name, rest) = text.split_at(text.find(separators).unwrap_or(text.len()));
            (name.to_owned(), rest)
        });
        parts.push(NamePart {
            text: name,
            is_quoted,
        });
        match rest.strip_prefix(separators) {
            Some(rest) => text = rest,
            None => return parts,
        }
    }
}

/// The name in the quotes with which a text begins, and the text after them. A quote within the name is doubled.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|first| ['"', '`'].contains(first))?;
    let mut name = String::new();
    let mut rest = &text[1..];
    loop {
        let (letters, after) = rest.split_once(quote)?;
        name.push_str(letters);
        let Some(after) = after.strip_prefix(quote) else {
            return Some((name, after));
        };
        name.push(quote);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_quotes_a_schema_and_the_database() {
        for (text, schema, name) in [
            ("Orders", None, "orders"),
            (r#""Orders""#, None, "Orders"),
            (r#""shop.visits""#, None, "shop.visits"),
            ("`a.b`.`c``d`", Some("a.b"), "c`d"),
            ("app.users", Some("app"), "users"),
            (r#"app.Public."Items""#, Some("public"), "Items"),
            ("shop.public.items", Some("shop"), "public.items"),
            (r#""a"b.c""#, Some(r#""a"b"#), r#"c""#),
            ("", None, ""),
        ] {
            let parsed = TableName::parse_folded(text, Some("app"));
            assert_eq!(
                (parsed.schema.as_deref(), parsed.name.as_str()),
                (schema, name),
                "{text}"
            );
        }
    }
}
