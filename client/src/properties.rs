//! Files in the format of `java.util.Properties`, in which Kafka's brokers and clients have their settings.

use std::io;
use std::path::Path;

use java_properties::{LineContent, PropertiesIter};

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
    let mut properties = Vec::new();
    for line in PropertiesIter::new(content) {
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
                let place = error
                    .line_number()
                    .map_or(String::new(), |number| format!(":{number}"));
                return Err(format!(
                    "{name}{place}: a wrong escape: \\u takes four hexadecimal digits"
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
