//! Names, text and bytes in SQL. Pure.

/// Quotes a name. Backticks count under every `sql_mode`.
pub(crate) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Quotes text for a statement. The meaning of a backslash depends on `sql_mode`, and MariaDB has a mode in which
/// `''` is NULL, so such text is written in hexadecimal.
pub(crate) fn literal(text: &str) -> String {
    match text.is_empty() || text.contains(['\\', '\0']) {
        true => format!("_utf8mb4 {}", bytes_literal(text.as_bytes())),
        false => format!("'{}'", text.replace('\'', "''")),
    }
}

/// Writes bytes for a statement.
pub(crate) fn bytes_literal(bytes: &[u8]) -> String {
    format!("X'{}'", hex::encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_stay_text_under_every_sql_mode() {
        assert_eq!(quoted("a`; --"), "`a``; --`");
        assert_eq!(literal("it's \"é\""), "'it''s \"é\"'");
        assert_eq!(literal("\\'"), "_utf8mb4 X'5c27'");
        assert_eq!(literal(""), "_utf8mb4 X''");
    }
}
