//! Lists as Java writes them.

/// The elements with this text between them.
pub(crate) fn joined(elements: impl IntoIterator<Item = impl ToString>, between: &str) -> String {
    let texts: Vec<String> = elements.into_iter().map(|each| each.to_string()).collect();
    texts.join(between)
}
