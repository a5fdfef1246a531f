//! Type names that do not say what the type is. Authors copy the words around them, so these must not come back.

use crate::{Source, code_lines};

const RETIRED: &str = include_str!("../retired-names.txt");

/// Finds definitions of types with a retired name.
pub fn retired_names(sources: &[Source]) -> Vec<String> {
    let retired: Vec<&str> = RETIRED.split_whitespace().collect();
    let mut complaints = Vec::new();
    for source in sources {
        if !source.is_rust() {
            continue;
        }
        for (number, line) in code_lines(source) {
            if let Some(name) = defined_type(line).filter(|name| retired.contains(name)) {
                let message =
                    format!("the name {name} does not say what the type is; use Kafka's or tokio's word");
                complaints.push(source.complain(number, &message));
            }
        }
    }
    complaints
}

/// The name of the type that this line defines. An indented `type` is skipped: the trait chooses an associated type's name.
fn defined_type(line: &str) -> Option<&str> {
    let item = line.trim_start();
    let is_indented = item.len() < line.len();
    let item = match item.strip_prefix("pub(") {
        Some(restricted) => restricted.split_once(") ")?.1,
        None => item.strip_prefix("pub ").unwrap_or(item),
    };
    let (keyword, rest) = item.split_once(' ')?;
    let defines = matches!(keyword, "struct" | "enum" | "trait") || (keyword == "type" && !is_indented);
    rest.split(|c: char| !c.is_alphanumeric())
        .next()
        .filter(|_| defines)
}
