//! Redacts secrets, by the same rule everywhere: in the console, on the command line, in statuses and in the log.
//!
//! A secret is the value of a setting with a name such as `password`, the password in a URL, or the value of a URL's
//! parameter with such a name. So is a whole value that has such a name as a member of JSON or as a header. A
//! placeholder such as `${file:/secrets:db}` only says where a secret is, and stays.

use std::borrow::Cow;
use std::ops::Range;

/// The text that stands for a secret.
pub const HIDDEN: &str = "[hidden]";

/// Parts of the names of secrets, in lower case and without separators.
const PARTS: &[&str] = &[
    "accountkey",
    "apikey",
    "authorization",
    "connectionstring",
    "credential",
    "customerkey",
    "externalid",
    "jaas",
    "keypem",
    "keystorekey",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "querymasked",
    "secret",
    "signature",
    "token",
    "userinfo",
];

/// Last words of names that are too short to look for within other words.
const WORDS: &[&str] = &["auth", "pass", "pwd", "sas", "sig"];

/// Last words of names that describe a secret, or say where it is.
const DESCRIPTIONS: &[&str] = &["class", "location", "ms", "path", "provider", "source", "type"];

/// The beginnings of URLs that go on with `:NAME/PASSWORD@`.
const ORACLE: &[&str] = &["oracle:thin", "oracle:oci"];

/// Whether a setting or a parameter of this name holds a secret.
pub(crate) fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words = Vec::from_iter(name.split(|letter: char| !letter.is_ascii_alphanumeric()));
    let (joined, last) = (words.concat(), words.last().copied().unwrap_or_default());
    WORDS.contains(&last) || (!DESCRIPTIONS.contains(&last) && PARTS.iter().any(|part| joined.contains(part)))
}

/// The value of a setting as people may see it.
///
/// ```
/// use klamm_security::redact;
///
/// assert_eq!(redact::setting("connection.password", "hunter2"), "[hidden]");
/// assert_eq!(redact::setting("url", "redis://app:hunter2@cache"), "redis://app:[hidden]@cache");
/// ```
pub fn setting<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    if (is_secret(name) || has_secret_member(value)) && !value.is_empty() && !is_placeholder(value) {
        return Cow::Borrowed(HIDDEN);
    }
    hide(value, TextKind::Value)
}

/// Whether a value has a secret as `"private_key":...` or as `Authorization: ...`. In `auth:8080`, the name is a host's.
fn has_secret_member(value: &str) -> bool {
    value.match_indices(':').any(|(at, _)| {
        let before = value[..at].trim_end_matches(['"', ' ']);
        let name = &before[before.trim_end_matches(is_of_name).len()..];
        let is_member = before.len() < at || value[at + 1..].starts_with(' ');
        name.eq_ignore_ascii_case("authorization") || (is_member && is_secret(name))
    })
}

fn is_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | '-')
}

/// A message without the secrets of the URLs in it. A line of JSON stays valid.
pub fn message(text: &str) -> Cow<'_, str> {
    hide(text, TextKind::Message)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TextKind {
    /// The value of a setting, where `password=...` is a secret also outside of a URL.
    Value,
    /// A sentence, where a URL ends at a blank or a quotation mark.
    Message,
}

impl TextKind {
    fn ends_url(self, letter: char) -> bool {
        self == TextKind::Message && (letter.is_whitespace() || matches!(letter, '"' | '\\'))
    }
}

fn hide(text: &str, kind: TextKind) -> Cow<'_, str> {
    let (mut shown, mut copied, mut from) = (String::new(), 0, 0);
    for (at, mark) in text.match_indices([':', '=']) {
        let behind = at + 1;
        let secret = match mark {
            _ if at < from => continue,
            "=" => parameter(&text[..at], &text[behind..], kind),
            _ if ORACLE.iter().any(|driver| text[..at].ends_with(driver)) => {
                oracle_login(&text[behind..], kind)
            }
            _ => login(&text[behind..], kind),
        };
        let Some(secret) = secret else { continue };
        from = behind + secret.end;
        if !secret.is_empty() && !is_placeholder(&text[behind + secret.start..from]) {
            shown.push_str(&text[copied..behind + secret.start]);
            shown.push_str(HIDDEN);
            copied = from;
        }
    }
    match copied {
        0 => Cow::Borrowed(text),
        _ => Cow::Owned(shown + &text[copied..]),
    }
}

fn is_placeholder(text: &str) -> bool {
    let inner = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    inner.is_some_and(|inner| inner.contains(':') && !inner.contains('}'))
}

/// The position of the password in `//NAME:PASSWORD@HOST`, or of the token in `//TOKEN@HOST`.
fn login(text: &str, kind: TextKind) -> Option<Range<usize>> {
    let rest = text.strip_prefix("//")?;
    // The next URL has a login of its own.
    let rest = rest.split("://").next()?;
    let url = rest.split(|letter| kind.ends_url(letter)).next()?;
    let authority = url.split(['/', '?', '#', ';']).next()?;
    let host = authority.rsplit(['@', ']']).next()?;
    let port = host.split_once(':').and_then(|(_, port)| port.split(',').next());
    // People write `/` and `#` into passwords without escaping them. What seems to be a port is then no number.
    let is_cut =
        port.is_some_and(|port| port.is_empty() || !port.bytes().all(|digit| digit.is_ascii_digit()));
    let end = match authority.contains('@') {
        true => url
            .split(['?', ';'])
            .next()?
            .rfind('@')
            .max(authority.rfind('@'))?,
        false => url.rfind('@').filter(|_| is_cut)?,
    };
    let start = url[..end].find(':').map_or(0, |colon| colon + 1);
    Some(start + 2..end + 2)
}

/// The position of the password in `NAME/PASSWORD@DATABASE`.
fn oracle_login(text: &str, kind: TextKind) -> Option<Range<usize>> {
    let url = text.split("jdbc:").next()?;
    let url = url.split(|letter| kind.ends_url(letter)).next()?;
    let end = url.rfind('@').filter(|_| !url.starts_with('@'))?;
    Some(url[..end].find('/')? + 1..end)
}

/// The position of the value in `after`, if the name at the end of `before` is that of a secret.
fn parameter(before: &str, after: &str, kind: TextKind) -> Option<Range<usize>> {
    let lead = before.trim_end_matches(is_of_name);
    if !is_secret(&before[lead.len()..]) {
        return None;
    }
    let until = |is_end: &dyn Fn(char) -> bool| after.find(is_end).unwrap_or(after.len());
    let quote = after.chars().next().filter(|first| matches!(first, '"' | '\''));
    match (lead.chars().next_back(), quote) {
        (Some('?' | '&'), _) => Some(0..until(&|letter| letter == '&' || kind.ends_url(letter))),
        (Some(';'), _) => Some(0..until(&|letter| letter == ';' || kind.ends_url(letter))),
        _ if kind == TextKind::Message => None,
        (_, Some(quote)) => Some(1..after[1..].find(quote).map_or(after.len(), |end| end + 1)),
        _ => Some(0..until(&|letter| letter == '&' || letter.is_whitespace())),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_names_of_secrets_are_told_from_those_that_describe_them() {
        let secrets = "connection.password value.converter.basic.auth.user.info aws.secret.access.key sslPassword \
                       producer.override.sasl.jaas.config azblob.account.key gcs.credentials.json s3.sse.customer.key \
                       schema.registry.bearer.auth.token ssl.keystore.key PWD sig X-Amz-Signature api_key";
        for name in secrets.split(' ') {
            assert_eq!(setting(name, "hunter2"), HIDDEN, "{name}");
        }
        let others = "topics key.converter basic.auth.credentials.source gcs.credentials.path connection.user \
                      s3.credentials.provider.class message.key.columns bypass";
        for name in others.split(' ') {
            assert_eq!(setting(name, "plain"), "plain", "{name}");
        }
    }

    #[test]
    fn a_url_keeps_everything_but_its_secrets() {
        // `*` marks the secret.
        for (url, secret) in [
            (
                "jdbc:postgresql://db:5432/app?user=app&password=*&ssl=true",
                "hunter2",
            ),
            ("jdbc:postgresql://db/app?user=a@b&PASSWORD=*", "p=w;d"),
            ("jdbc:sqlserver://db:1433;user=a@b;password=*;encrypt=true", "a&b"),
            ("jdbc:oracle:thin:scott/*@//db:1521/app", "t@ger"),
            ("redis://:*@cache:6379/0", "hunter2"),
            ("postgres://app:*@db/app?sslpassword=*", "p@s/s"),
            ("postgres://app:*@[::1]:5432/app", "pa/ss#1"),
            ("https://*@git.example.com/a", "t0ken"),
            ("https://a:*@one:8081,https://b:*@two:8081", "hunter2"),
            ("https://store/box?sv=2024&sig=*", "abc%3D"),
        ] {
            let (given, shown) = (url.replace('*', secret), url.replace('*', HIDDEN));
            assert_eq!(setting("connection.url", &given), shown);
            let line = |url: &str| format!(r#"{{"message":"cannot reach \"{url}\" or {url} now"}}"#);
            assert_eq!(message(&line(&given)), line(&shown));
        }
    }

    #[test]
    fn a_value_may_have_settings_of_its_own() {
        let shown = setting("options", "host=db password='a b' user=app pwd=c");
        assert_eq!(shown, "host=db password='[hidden]' user=app pwd=[hidden]");
    }

    #[test]
    fn json_and_headers_with_a_secret_are_hidden_whole() {
        for (value, is_hidden) in [
            (r#"{"type": "service_account", "private_key":"k"}"#, true),
            ("Accept:text/csv|Authorization:Bearer t", true),
            ("X-Api-Key: k", true),
            (r#"{"fields": [{"name": "password", "type": "string"}]}"#, false),
            ("http://auth:8080,token:string", false),
            ("jdbc:oracle:thin:@//db:1521/app?user=a@b", false),
        ] {
            let expected = if is_hidden { HIDDEN } else { value };
            assert_eq!(setting("options", value), expected);
        }
    }

    #[test]
    fn advice_addresses_and_placeholders_stay() {
        for text in [
            "set ssl.key.password=SECRET",
            "PLAINTEXT://:9092,CONTROLLER://[::1]:9093 and 1@node:9093",
            "http://registry:8081/subjects/a@b",
            "jdbc:postgresql://db/app?password=${file:/secrets:db}",
        ] {
            assert_eq!(message(text), text);
        }
        assert_eq!(setting("password", "${env:PASSWORD}"), "${env:PASSWORD}");
    }

    proptest! {
        #[test]
        fn any_text_can_be_shown(text in "(://|password=|[a:@/?&;'\" é1]){0,12}") {
            for shown in [message(&text), setting("url", &text)] {
                prop_assert!(shown == text || shown.contains(HIDDEN));
            }
        }
    }
}
