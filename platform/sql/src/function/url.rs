//! Parts of URLs (RFC 3986), and parameters as `application/x-www-form-urlencoded` writes them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Definition, Outcome, Run, some_text, string};
use crate::expression::Context;
use crate::value::Value;

pub(super) const ALL: &[Definition] = &[
    Definition {
        name: "URL_DECODE_PARAM",
        about: "Decodes a parameter",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| some_text(decoded(string(a, 0), true))),
        )],
    },
    Definition {
        name: "URL_ENCODE_PARAM",
        about: "Encodes a text as a parameter",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| Ok(Value::text(encoded(string(a, 0))))),
        )],
    },
    Definition {
        name: "URL_EXTRACT_FRAGMENT",
        about: "The fragment of a URL, behind the #",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| {
                some_text(Url::parse(string(a, 0)).and_then(|url| decoded(url.fragment?, false)))
            }),
        )],
    },
    Definition {
        name: "URL_EXTRACT_HOST",
        about: "The host of a URL",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| some_text(Url::parse(string(a, 0)).and_then(|url| url.host))),
        )],
    },
    Definition {
        name: "URL_EXTRACT_PARAMETER",
        about: "A parameter of a URL",
        forms: &[("STRING, STRING -> STRING", Run::Strict(parameter))],
    },
    Definition {
        name: "URL_EXTRACT_PATH",
        about: "The path of a URL",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| some_text(Url::parse(string(a, 0)).and_then(|url| decoded(url.path, false)))),
        )],
    },
    Definition {
        name: "URL_EXTRACT_PORT",
        about: "The port of a URL, if it has one",
        forms: &[("STRING -> INTEGER", Run::Strict(port))],
    },
    Definition {
        name: "URL_EXTRACT_PROTOCOL",
        about: "The protocol of a URL",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| some_text(Url::parse(string(a, 0)).and_then(|url| url.scheme))),
        )],
    },
    Definition {
        name: "URL_EXTRACT_QUERY",
        about: "All parameters of a URL",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| {
                some_text(Url::parse(string(a, 0)).and_then(|url| decoded(url.query?, false)))
            }),
        )],
    },
];

struct Url<'a> {
    scheme: Option<&'a str>,
    host: Option<&'a str>,
    port: Option<u16>,
    path: &'a str,
    query: Option<&'a str>,
    fragment: Option<&'a str>,
}

impl<'a> Url<'a> {
    fn parse(text: &'a str) -> Option<Url<'a>> {
        let allowed = |c: char| !c.is_ascii_control() && !" \"<>\\^`{|}".contains(c);
        if !text.chars().all(allowed) {
            return None;
        }
        let (rest, fragment) = cut(text, '#');
        let (rest, query) = cut(rest, '?');
        let is_scheme = |scheme: &str| {
            scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
        };
        let scheme = rest.split_once(':').filter(|(scheme, _)| is_scheme(scheme));
        let (scheme, rest) = scheme.map_or((None, rest), |(scheme, rest)| (Some(scheme), rest));
        let Some(behind) = rest.strip_prefix("//") else {
            return Some(Url {
                scheme,
                host: None,
                port: None,
                path: rest,
                query,
                fragment,
            });
        };
        let (authority, path) = behind.split_at(behind.find('/').unwrap_or(behind.len()));
        let address = authority
            .rsplit_once('@')
            .map_or(authority, |(_, address)| address);
        let port_at = address.rfind(':').filter(|&at| !address[at..].contains(']'));
        let (host, port) = address.split_at(port_at.unwrap_or(address.len()));
        Some(Url {
            scheme,
            host: Some(host).filter(|host| !host.is_empty()),
            port: port.trim_start_matches(':').parse().ok(),
            path,
            query,
            fragment,
        })
    }
}

fn cut(text: &str, at: char) -> (&str, Option<&str>) {
    text.split_once(at)
        .map_or((text, None), |(before, behind)| (before, Some(behind)))
}

fn port(a: &[Value], _: &Context) -> Outcome {
    let port = Url::parse(string(a, 0)).and_then(|url| url.port);
    Ok(port.map_or(Value::Null, |port| Value::Integer(i32::from(port))))
}

fn parameter(a: &[Value], _: &Context) -> Outcome {
    let Some(query) = Url::parse(string(a, 0)).and_then(|url| url.query) else {
        return Ok(Value::Null);
    };
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let mut found = pairs.filter(|(name, _)| decoded(name, true).as_deref() == Some(string(a, 1)));
    some_text(found.next().and_then(|(_, value)| decoded(value, true)))
}

/// Decodes `%41`; in parameters, `+` is a space.
fn decoded(text: &str, plus: bool) -> Option<String> {
    let mut found = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        found.push(match byte {
            b'+' if plus => b' ',
            b'%' => {
                let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);
                let (high, low) = (digit(bytes.next())?, digit(bytes.next())?);
                u8::try_from(high * 16 + low).ok()?
            }
            byte => byte,
        });
    }
    Some(String::from_utf8_lossy(&found).into_owned())
}

fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'.')
        .remove(b'-')
        .remove(b'*')
        .remove(b'_')
        .remove(b' ');
    utf8_percent_encode(text, ESCAPED).to_string().replace(' ', "+")
}
