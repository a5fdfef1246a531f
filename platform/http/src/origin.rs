//! Checks the origin of a request: pure functions of its head.
//!
//! Any web page can make a browser send requests, with the visitor's cookies and from the visitor's machine. So every
//! service refuses requests caused by pages of other origins ([`is_foreign`]). Where a port trusts this machine without
//! a login, the URL must also have a name that no foreign name server can resolve ([`is_named_here`]): otherwise a page
//! could make this port its own origin by resolving its name to this address (DNS rebinding).

use std::net::IpAddr;

use axum::http::{HeaderMap, Method, Uri, header};

/// Headers that proxies add.
const FORWARDED: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// The requested host with its port, from a header or, in HTTP/2, from the URI.
pub fn host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    let requested = uri.authority().map(|authority| authority.as_str());
    requested.or_else(|| headers.get(header::HOST)?.to_str().ok())
}

/// Whether a page of another origin caused the request. Links from other pages are allowed: those pages cannot read
/// what the visitor then sees.
pub(crate) fn is_foreign(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    let is = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
    let is_link = method.is_safe() && is("sec-fetch-mode", "navigate") && is("sec-fetch-dest", "document");
    !is_link && !is_own(uri, headers)
}

/// Browsers send `Sec-Fetch-Site`. Over plain HTTP from another machine they omit it, but send `Origin` with requests
/// that may change something. Other programs send neither.
fn is_own(uri: &Uri, headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    if let Some(site) = text("sec-fetch-site") {
        return matches!(site, "same-origin" | "none");
    }
    text("origin").is_none_or(|origin| {
        let origin = origin.split_once("://").map(|(_, host)| host);
        origin.is_some() && origin == host(uri, headers)
    })
}

/// Whether the client is on this machine and used one of its own names, without a proxy in between. Some proxies do
/// not identify themselves; but then the `Origin` of a browser is still the URL that the visitor used.
pub fn is_local(peer: IpAddr, uri: &Uri, headers: &HeaderMap) -> bool {
    let is_direct = FORWARDED.iter().all(|name| !headers.contains_key(*name));
    let page = headers
        .get(header::REFERER)
        .map(|page| page.to_str().unwrap_or_default());
    let is_from_here = page.is_none_or(|page| {
        let page: Option<Uri> = page.parse().ok();
        page.is_some_and(|page| {
            page.authority()
                .is_some_and(|host| is_this_machine(host.as_str()))
        })
    });
    peer.is_loopback() && is_direct && is_from_here && host(uri, headers).is_some_and(is_this_machine)
}

/// Whether the requested host is an address, one of the `names` of the listeners, or a name that public name servers
/// do not have: one without a dot, or below `localhost` or `internal` (like Docker's `host.docker.internal`).
pub fn is_named_here(uri: &Uri, headers: &HeaderMap, names: &[String]) -> bool {
    host(uri, headers).map(without_port).is_none_or(|name| {
        let last = name.rsplit('.').next().unwrap_or_default();
        name.parse::<IpAddr>().is_ok()
            || !name.contains('.')
            || ["localhost", "internal"]
                .iter()
                .any(|known| last.eq_ignore_ascii_case(known))
            || names.iter().any(|known| name.eq_ignore_ascii_case(known))
    })
}

fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// Whether a host, with or without a port, always means this machine, whatever a name server says.
fn is_this_machine(host: &str) -> bool {
    let name = without_port(host);
    name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) || name.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pair =
            |&(name, value): &(&'static str, _)| (name.parse().unwrap(), HeaderValue::from_static(value));
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn only_names_that_no_name_server_controls_are_this_machine() {
        for here in [
            "localhost",
            "LOCALHOST:9644",
            "127.0.0.1:9644",
            "127.1.2.3",
            "[::1]:9644",
            "[::1]",
        ] {
            assert!(is_this_machine(here), "{here}");
        }
        for elsewhere in [
            "",
            "example.com:9644",
            "localhost.example.com",
            "10.0.0.1",
            "127.0.0.1.nip.io",
            "[::2]:1",
        ] {
            assert!(!is_this_machine(elsewhere), "{elsewhere}");
        }
    }

    #[test]
    fn who_comes_from_afar_or_through_a_proxy_is_not_local() {
        let uri = Uri::from_static("/");
        let (here, afar) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([192, 0, 2, 1]));
        let host = ("host", "localhost:9644");
        assert!(is_local(here, &uri, &headers(&[host])));
        assert!(!is_local(afar, &uri, &headers(&[host])));
        assert!(!is_local(
            here,
            &uri,
            &headers(&[host, ("x-forwarded-for", "192.0.2.1")])
        ));
        assert!(!is_local(
            here,
            &uri,
            &headers(&[("host", "rebound.example:9644")])
        ));
        assert!(is_local(
            here,
            &uri,
            &headers(&[host, ("referer", "http://localhost:9644/topics")])
        ));
        assert!(!is_local(
            here,
            &uri,
            &headers(&[host, ("referer", "https://console.example/topics")])
        ));
    }

    #[test]
    fn a_rebound_name_is_not_of_here_and_names_that_only_a_network_of_ones_own_gives_are() {
        let names = ["events.example".to_owned()];
        let check = |host| is_named_here(&Uri::from_static("/"), &headers(&[("host", host)]), &names);
        for here in [
            "localhost:8081",
            "192.0.2.1:8081",
            "[::1]:8081",
            "schema-registry:8081",
            "host.docker.internal:8081",
            "klamm.localhost",
            "EVENTS.example:8081",
        ] {
            assert!(check(here), "{here}");
        }
        for rebound in [
            "evil.com:8081",
            "127.0.0.1.nip.io",
            "localhost.evil.com",
            "evil.com.",
        ] {
            assert!(!check(rebound), "{rebound}");
        }
        assert!(
            is_named_here(&Uri::from_static("/"), &headers(&[]), &names),
            "HTTP/1.0"
        );
    }

    #[test]
    fn pages_of_other_origins_may_link_here_and_do_nothing_else() {
        let link = [
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "document"),
        ];
        let check = |method, pairs: &[_]| is_foreign(&method, &Uri::from_static("/"), &headers(pairs));
        assert!(!check(Method::GET, &link));
        assert!(check(Method::POST, &link), "a form");
        assert!(check(Method::GET, &link[..2]), "a frame");
    }

    #[test]
    fn pages_of_other_origins_are_refused_and_programs_are_not() {
        let check = |pairs: &[_]| !is_foreign(&Method::GET, &Uri::from_static("/"), &headers(pairs));
        let host = ("host", "localhost:9644");
        assert!(check(&[host]));
        assert!(check(&[host, ("origin", "http://localhost:9644")]));
        assert!(check(&[host, ("sec-fetch-site", "same-origin")]));
        for wrong in ["http://localhost:3000", "http://evil.example", "null"] {
            assert!(!check(&[host, ("origin", wrong)]), "{wrong}");
        }
        for wrong in ["cross-site", "same-site"] {
            let own = ("origin", "http://localhost:9644");
            assert!(!check(&[host, ("sec-fetch-site", wrong), own]), "{wrong}");
        }
    }
}
