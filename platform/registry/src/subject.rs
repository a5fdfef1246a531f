//! Names of subjects. A subject belongs to a context, which has its own ids: `orders-value` is in the default one,
//! called `.`, and `:.staging:orders-value` in the context `.staging`. `:.staging:` is the context itself.
//!
//! The rest of this crate uses subjects in their shortest form, as [`normalise`] returns it.

/// The context of subjects without a named one.
pub(crate) const DEFAULT_CONTEXT: &str = ".";

/// The context whose configuration and mode are the defaults for all others.
pub(crate) const GLOBAL_CONTEXT: &str = ".__GLOBAL";

/// Means every context, at the beginning of a prefix.
pub(crate) const ANY_CONTEXT: &str = ":*:";

/// Splits a subject into its context and its name there.
pub(crate) fn split(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (DEFAULT_CONTEXT, subject),
    }
}

/// The subject for a name in a context.
pub(crate) fn join(context: &str, name: &str) -> String {
    if context == DEFAULT_CONTEXT {
        name.to_owned()
    } else {
        format!(":{context}:{name}")
    }
}

/// The shortest form.
pub(crate) fn normalise(subject: &str) -> String {
    let (context, name) = split(subject);
    join(context, name)
}

/// The context of a subject.
pub(crate) fn context_of(subject: &str) -> &str {
    split(subject).0
}

/// The subject that a schema of `parent` refers to: without a context, it is in the same one.
pub(crate) fn resolve_reference(parent: &str, subject: &str) -> String {
    match split(subject) {
        (DEFAULT_CONTEXT, name) => join(context_of(parent), name),
        (context, name) => join(context, name),
    }
}

/// Parses a context's name, with or without its dot and colons.
///
/// # Errors
/// If the name has a colon inside.
pub(crate) fn context(raw: &str) -> Result<String, String> {
    let bare = raw.strip_prefix(':').unwrap_or(raw);
    let bare = bare.strip_suffix(':').unwrap_or(bare);
    if bare.contains(':') {
        return Err(format!("Context name '{bare}' cannot contain a colon"));
    }
    Ok(if bare.starts_with('.') {
        bare.to_owned()
    } else {
        format!(".{bare}")
    })
}

/// Whether schemas can be registered under a subject.
pub(crate) fn is_valid(subject: &str) -> bool {
    is_valid_scope(subject) && context_of(subject) != GLOBAL_CONTEXT
}

/// Whether a subject or a context can have a configuration and a mode.
pub(crate) fn is_valid_scope(subject: &str) -> bool {
    let name = split(subject).1;
    !subject.chars().any(char::is_control) && !matches!(name, "__GLOBAL" | "__EMPTY")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_lies_in_a_context() {
        assert_eq!(split("a-value"), (".", "a-value"));
        assert_eq!(split(":.x:a"), (".x", "a"));
        assert_eq!(split(":.x"), (".x", ""));
        assert_eq!(split(":a"), (".", ":a"));
        assert_eq!(normalise(":.:a"), "a");
        assert_eq!(resolve_reference(":.x:a", "b"), ":.x:b");
        assert_eq!(resolve_reference(":.x:a", ":.y:b"), ":.y:b");
        assert_eq!(context(":.x:"), Ok(".x".into()));
        assert_eq!(context("x"), Ok(".x".into()));
        assert!(context("x:y").is_err());
        assert!(is_valid("a") && is_valid("") && !is_valid("a\n") && !is_valid("__GLOBAL"));
        assert!(!is_valid(":.__GLOBAL:a") && is_valid_scope(":.__GLOBAL:"));
    }
}
