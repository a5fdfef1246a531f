//! Files in the format of `java.util.Properties`, in which Kafka's brokers and clients have their settings.
//!
//! Java reads them as Latin-1. Here a file that is valid UTF-8 is read as UTF-8 ([`text::decode`]).

use std::io;
use std::path::Path;

use java_properties::{LineContent, PropertiesIter};

use crate::text;

/// One `name=value` of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Property {
    /// The name, without escapes.
    pub name: String,
    /// The value, without escapes.
    pub value: String,
    /// The line in which it begins, counted from 1.
    pub line: usize,
}

/// Reads a file: `#` and `!` begin comments, `\` escapes and continues.
///
/// # Errors
/// A message with the file's name, and the line if possible.
pub fn read(path: &Path) -> Result<Vec<Property>, String> {
    let content = std::fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("there is no file {}", path.display()),
        _ => format!("cannot read {}: {error}", path.display()),
    })?;
    parse(&path.display().to_string(), &content)
}

/// Parses the content of the file `name`.
///
/// # Errors
/// A message with that name, and the line if possible.
pub fn parse(name: &str, content: &[u8]) -> Result<Vec<Property>, String> {
    let content = text::decode(content).map_err(|error| format!("{name}: {error}"))?;
    let content = content.as_bytes();
    let mut properties = Vec::new();
    for line in PropertiesIter::new_with_encoding(content, encoding_rs::UTF_8) {
        let line = match line {
            Ok(line) => line,
            // The parser also reports invalid escapes in comments; ignore those.
            Err(error)
                if error
                    .line_number()
                    .is_some_and(|number| is_comment(content, number)) =>
            {
                continue;
            }
            Err(error) => {
                let location = error
                    .line_number()
                    .map_or(String::new(), |number| format!(":{number}"));
                return Err(format!(
                    "{name}{location}: a wrong escape: \\u takes four hexadecimal digits"
                ));
            }
        };
        let number = line.line_number();
        if let LineContent::KVPair(name, value) = line.consume_content() {
            properties.push(Property {
                name,
                value,
                line: number,
            });
        }
    }
    Ok(properties)
}

fn is_comment(content: &[u8], number: usize) -> bool {
    let line = content
        .split(|byte| *byte == b'\n')
        .nth(number - 1)
        .unwrap_or_default();
    matches!(line.trim_ascii_start().first(), Some(b'#' | b'!'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_with_accents_is_the_same_in_every_encoding() {
        let files: [&[u8]; 4] = [
            b"password=caf\xc3\xa9\n",
            b"\xef\xbb\xbfpassword=caf\xc3\xa9\r\n",
            b"password=caf\xe9",
            b"password = ca\\\r\n    f\\u00e9\r\n",
        ];
        for file in files {
            let properties = parse("f", file).unwrap();
            let pairs: Vec<_> = properties.iter().map(|one| (&*one.name, &*one.value)).collect();
            assert_eq!(pairs, [("password", "caf\u{e9}")], "{file:?}");
        }
    }
}
