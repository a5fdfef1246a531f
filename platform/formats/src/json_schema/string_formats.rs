//! The values of `format` that are checked: those of Confluent's validator, by its rules. They differ from the library's.
//!
//! That validator also wants a domain to end in a registered top-level domain. There is no list of those here.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::LazyLock;

use boon::Draft;
use chrono::NaiveDate;
use regex::Regex;

/// How a format is checked.
pub(crate) enum FormatRule {
    Library,
    Own(fn(&str) -> bool),
    /// The value is one of Java's patterns.
    JavaPattern,
}

/// `None` if any text has this format. From draft 2019-09 on, each format is only an annotation.
pub(crate) fn rule_of(name: &str, draft: Draft) -> Option<FormatRule> {
    let version = match draft {
        Draft::V4 => 4,
        Draft::V6 => 6,
        Draft::V7 => 7,
        _ => return None,
    };
    Some(match (name, version) {
        ("date-time", _) => FormatRule::Own(is_date_time),
        ("email", _) => FormatRule::Own(is_email),
        ("hostname", _) => FormatRule::Own(is_hostname),
        ("uri", 4) | ("uri-reference", 6..) => FormatRule::Own(|text| uri_scheme(text).is_some()),
        ("uri", 6) => {
            FormatRule::Own(|text| uri_scheme(text).is_some_and(|has| has || text.starts_with("//")))
        }
        ("uri", _) => FormatRule::Own(|text| uri_scheme(text) == Some(true)),
        ("date", 7) => FormatRule::Own(is_date),
        ("time", 7) => FormatRule::Own(is_time),
        ("regex", 7) => FormatRule::JavaPattern,
        ("ipv6", _) => FormatRule::Own(is_ipv6),
        ("uri-template", 6..) => FormatRule::Own(is_uri_template),
        ("ipv4", _) | ("json-pointer", 6..) | ("relative-json-pointer", 7) => FormatRule::Library,
        _ => return None,
    })
}

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is valid")
}

fn is_date(text: &str) -> bool {
    static DATE: LazyLock<Regex> = LazyLock::new(|| pattern("^[0-9]{4}-[0-9]{2}-[0-9]{2}$"));
    DATE.is_match(text) && text.parse::<NaiveDate>().is_ok()
}

/// Java has no leap seconds, and nothing finer than nanoseconds.
fn is_time(text: &str) -> bool {
    static TIME: LazyLock<Regex> = LazyLock::new(|| {
        pattern(
            r"^(([01][0-9]|2[0-3])(:[0-5][0-9]){2}(\.[0-9]{1,9})?|24:00:00(\.0{1,9})?)(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])$",
        )
    });
    TIME.is_match(text)
}

fn is_date_time(text: &str) -> bool {
    let has_offset_of_java = |time: &str| {
        time.split_once(['+', '-'])
            .is_none_or(|(_, offset)| offset <= "18:00")
    };
    (text.split_once('T'))
        .is_some_and(|(date, time)| is_date(date) && is_time(time) && has_offset_of_java(time))
}

/// A zone and the length of a prefix may follow.
fn is_ipv6(text: &str) -> bool {
    let (zoned, bits) = text.split_once('/').unwrap_or((text, "128"));
    let (address, zone) = zoned.split_once('%').unwrap_or((zoned, "0"));
    let is_zone = !zone.is_empty() && !zone.contains(|c: char| c == '%' || c.is_whitespace());
    is_zone && bits.parse::<u8>().is_ok_and(|bits| bits <= 128) && address.parse::<Ipv6Addr>().is_ok()
}

fn is_uri_template(text: &str) -> bool {
    static TEMPLATE: LazyLock<Regex> = LazyLock::new(|| {
        let variable = r"([A-Za-z0-9_.-]|%[0-9A-Fa-f]{2})+(:[0-9]+|\*)?";
        pattern(&[r"^([^{}]|\{[+#./;?&]?", variable, "(,", variable, r")*\})*$"].concat())
    });
    TEMPLATE.is_match(text)
}

fn is_email(text: &str) -> bool {
    static USER: LazyLock<Regex> = LazyLock::new(|| {
        let word = r#"((\\.|[^\x00-\x20\x7f()<>@,;:\\".\[\]])+|"(\\"|[^"])*")"#;
        pattern(&format!(r"^{word}(\.{word})*$"))
    });
    let Some((user, domain)) = text.rsplit_once('@') else {
        return false;
    };
    let is_domain = match domain.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<IpAddr>().is_ok(),
        None => domain.contains('.') && !domain.ends_with('.') && is_hostname(domain),
    };
    is_domain && user.chars().count() <= 64 && USER.is_match(user)
}

fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_letter = |c: char| c.is_alphanumeric() || c == '-';
        (1..=63).contains(&label.chars().count())
            && label.trim_matches('-') == label
            && label.chars().all(is_letter)
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    let has_top_level = match name.rsplit_once('.') {
        Some((_, top)) => top.len() > 1 && (top.starts_with("xn--") || top.chars().all(char::is_alphabetic)),
        None => name == text,
    };
    has_top_level && text.chars().count() <= 253 && name.split('.').all(is_label)
}

/// Whether a URI has a scheme; `None` if `java.net.URI` rejects it. That takes letters beyond ASCII, and brackets in a query.
fn uri_scheme(text: &str) -> Option<bool> {
    let is_allowed = |c: char| !c.is_control() && !c.is_whitespace() && !"\"<>\\^`{|}".contains(c);
    let is_escape =
        |after: &str| (after.as_bytes().get(..2)).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
    let (uri, fragment) = text.split_once('#').unwrap_or((text, ""));
    if !text.chars().all(is_allowed) || !text.split('%').skip(1).all(is_escape) || fragment.contains('#') {
        return None;
    }
    let scheme = uri
        .split_once(':')
        .filter(|(scheme, _)| !scheme.contains(['/', '?']));
    let rest = scheme.map_or(uri, |(_, rest)| rest);
    if let Some((scheme, _)) = scheme {
        let is_name = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        if !is_name || !rest.starts_with('/') {
            return (is_name && !rest.is_empty()).then_some(true);
        }
    }
    let hierarchy = rest.split('?').next().unwrap_or_default();
    let path = match hierarchy.strip_prefix("//") {
        Some(after) => after.split_once('/').map_or("", |(_, path)| path),
        None => hierarchy,
    };
    let lacks_authority = rest == "//" && uri == text;
    (!lacks_authority && !path.contains(['[', ']'])).then_some(scheme.is_some())
}
