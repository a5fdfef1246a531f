//! Paths that begin with a context: `/contexts/.staging/subjects/orders` means `/subjects/:.staging:orders`.

use axum::extract::Request;
use axum::http::Uri;

use crate::subject::{self, ANY_CONTEXT, DEFAULT_CONTEXT};

/// Moves a context at the beginning of a path into the subject, or into the parameters if the path has no subject.
pub(crate) fn into_subject(mut request: Request) -> Request {
    if let Some(uri) = rewrite_uri(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

fn rewrite_uri(uri: &Uri) -> Option<Uri> {
    let path = uri.path().strip_prefix("/contexts/")?;
    let (raw, rest) = path.split_once('/')?;
    let rest = rest.trim_end_matches('/');
    if rest.is_empty() {
        return None;
    }
    let raw = raw.replace("%3A", ":").replace("%3a", ":");
    let context = subject::context(&raw).ok()?;
    let prefix = if context == DEFAULT_CONTEXT {
        String::new()
    } else {
        format!(":{context}:")
    };
    let names_context = |text: &str| {
        let text = text.replace("%3A", ":").replace("%3a", ":").replace("%2A", "*");
        text.starts_with(":.") || text.starts_with(ANY_CONTEXT)
    };
    let mut query = uri.query().unwrap_or_default().to_owned();
    let parts: Vec<&str> = rest.split('/').collect();
    let position = parts
        .iter()
        .position(|part| *part == "subjects")
        .map(|position| position + 1);
    let position = position.or_else(|| matches!(parts[0], "config" | "mode").then_some(1));
    let mut parts: Vec<String> = parts.into_iter().map(str::to_owned).collect();
    match position {
        Some(position) if position < parts.len() => {
            if !names_context(&parts[position]) {
                parts[position].insert_str(0, &prefix);
            }
        }
        Some(1) if parts[0] != "subjects" => parts.push(prefix),
        _ => {
            let name = if rest.starts_with("schemas/ids") {
                "subject"
            } else {
                "subjectPrefix"
            };
            let mut others = Vec::new();
            let mut value = prefix.clone();
            for pair in query.split('&').filter(|pair| !pair.is_empty()) {
                match pair.split_once('=') {
                    Some((known, current)) if known == name && names_context(current) => {
                        current.clone_into(&mut value)
                    }
                    Some((known, current)) if known == name => value.push_str(current),
                    _ => others.push(pair.to_owned()),
                }
            }
            others.push(format!("{name}={value}"));
            query = others.join("&");
        }
    }
    let path = parts.join("/");
    let mark = if query.is_empty() { "" } else { "?" };
    format!("/{}{mark}{query}", path.trim_end_matches('/'))
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_moves_to_where_the_subject_is() {
        let cases = [
            (
                "/contexts/.x/subjects/a/versions?normalize=true",
                "/subjects/:.x:a/versions?normalize=true",
            ),
            (
                "/contexts/x/compatibility/subjects/a/versions/1",
                "/compatibility/subjects/:.x:a/versions/1",
            ),
            ("/contexts/:.x:/config", "/config/:.x:"),
            ("/contexts/.x/mode/a", "/mode/:.x:a"),
            ("/contexts/.x/subjects", "/subjects?subjectPrefix=:.x:"),
            (
                "/contexts/.x/subjects?deleted=true&subjectPrefix=a",
                "/subjects?deleted=true&subjectPrefix=:.x:a",
            ),
            ("/contexts/.x/schemas/ids/7", "/schemas/ids/7?subject=:.x:"),
            ("/contexts/.x/subjects/:.y:a/versions", "/subjects/:.y:a/versions"),
            ("/contexts/./subjects/a", "/subjects/a"),
            ("/contexts/./config", "/config"),
        ];
        for (path, expected) in cases {
            let moved = rewrite_uri(&path.parse().unwrap()).unwrap();
            assert_eq!(moved.to_string(), expected, "{path}");
        }
        for path in ["/contexts", "/contexts/.x", "/contexts/.x/", "/subjects/a"] {
            assert_eq!(rewrite_uri(&path.parse().unwrap()), None, "{path}");
        }
    }
}
