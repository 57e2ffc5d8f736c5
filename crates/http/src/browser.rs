//! Detects cross-site requests and DNS rebinding from the headers that browsers send. Without these
//! checks, a web page could use its visitor's network access to reach a port that requires no
//! token.

use std::{borrow::Cow, net::IpAddr};

use axum::http::HeaderMap;

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<Cow<'a, str>> {
    Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()))
}

/// Returns the name and value of the header that identifies the requesting page.
///
/// Browsers send `Origin` unless the method is GET or HEAD, and `Sec-Fetch-Site` only to HTTPS and
/// loopback addresses. For an image loaded over plain HTTP, only `Referer` remains.
fn page_header(headers: &HeaderMap) -> Option<(&'static str, Cow<'_, str>)> {
    let origin = header_text(headers, "origin").map(|origin| ("Origin", origin));
    origin.or_else(|| {
        let referer =
            header_text(headers, "referer").filter(|_| !headers.contains_key("sec-fetch-site"));
        referer.map(|referer| ("Referer", referer))
    })
}

/// If a page from another host or port sent the request, returns the header that shows this, for an
/// error message.
pub(crate) fn cross_site_header(headers: &HeaderMap) -> Option<String> {
    let site = header_text(headers, "sec-fetch-site");
    if let Some(site) = site
        .as_deref()
        .filter(|site| !matches!(*site, "none" | "same-origin"))
    {
        return Some(format!("Sec-Fetch-Site: {site}"));
    }
    let (name, url) = page_header(headers)?;
    let host = header_text(headers, "host").unwrap_or_default();
    // A proxy that terminates TLS changes the scheme, so that is not compared.
    let page_host = url
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next());
    let page_host = page_host.filter(|page_host| !page_host.is_empty());
    // A proxy may drop the port. That is harmless if the browser has compared the origins itself.
    let is_same = |page_host: &str| {
        page_host.eq_ignore_ascii_case(&host)
            || (site.is_some() && without_port(page_host).eq_ignore_ascii_case(&host))
    };
    match page_host {
        Some(page_host) if is_same(page_host) => None,
        page_host => Some(format!("{name}: {}", page_host.unwrap_or(&url))),
    }
}

/// Whether the headers show that a web page sent the request, rather than a program or a user who
/// typed the URL.
pub(crate) fn is_from_page(headers: &HeaderMap) -> bool {
    page_header(headers).is_some()
        || header_text(headers, "sec-fetch-site").is_some_and(|site| site != "none")
}

/// Whether the client is a web browser. A page cannot change `User-Agent` without a CORS preflight,
/// which is refused.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    header_text(headers, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"))
}

/// Returns the name in `Host`, unless it is an IP address, `localhost` or in `allowed`. With DNS
/// rebinding, a page's own host name resolves to this port, so its requests look same-origin.
pub(crate) fn disallowed_host(headers: &HeaderMap, allowed: &[String]) -> Option<String> {
    let host = header_text(headers, "host")?;
    let name = without_port(&host);
    let is_allowed = is_ip_or_localhost(&host)
        || allowed
            .iter()
            .any(|allowed| allowed.eq_ignore_ascii_case(name));
    (!is_allowed).then(|| name.to_owned())
}

/// Whether `host`, with or without a port, is an IP address or `localhost`.
pub(crate) fn is_ip_or_localhost(host: &str) -> bool {
    let name = without_port(host);
    let bare = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'));
    name.eq_ignore_ascii_case("localhost") || bare.unwrap_or(name).parse::<IpAddr>().is_ok()
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_from_the_same_host_and_port_is_same_origin() {
        let check = |headers: &[(&'static str, &'static str)]| {
            let mut request_headers = HeaderMap::new();
            request_headers.insert("host", "127.0.0.1:11302".parse().expect("a value"));
            for (name, value) in headers {
                request_headers.insert(*name, value.parse().expect("a value"));
            }
            cross_site_header(&request_headers)
        };
        for same_origin in [
            &[][..],
            &[("referer", "http://127.0.0.1:11302/page")],
            &[
                ("host", "localhost"),
                ("origin", "http://localhost:8080"),
                ("sec-fetch-site", "same-origin"),
            ],
            &[("sec-fetch-site", "none")],
            &[
                ("origin", "http://127.0.0.1:11302"),
                ("sec-fetch-site", "same-origin"),
            ],
            &[("origin", "https://127.0.0.1:11302")],
        ] {
            assert_eq!(check(same_origin), None, "{same_origin:?}");
        }
        for cross_origin in [
            &[("origin", "http://evil.example")][..],
            &[("origin", "null")],
            &[("referer", "http://evil.example/127.0.0.1:11302")],
            &[("host", "localhost"), ("origin", "http://localhost:8080")],
            &[("origin", "")],
            &[("origin", "http://127.0.0.1:8080")],
            &[("sec-fetch-site", "cross-site")],
            &[
                ("sec-fetch-site", "same-site"),
                ("origin", "http://127.0.0.1:11302"),
            ],
        ] {
            assert!(check(cross_origin).is_some(), "{cross_origin:?}");
        }
    }

    #[test]
    fn the_host_must_be_an_address_or_an_allowed_name() {
        let is_allowed = |host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("host", host.parse().expect("a value"));
            disallowed_host(&headers, &["queues.example".to_owned()]).is_none()
        };
        for allowed in [
            "127.0.0.1:11303",
            "localhost",
            "[::1]:11303",
            "[::1]",
            "10.0.0.7",
            "Queues.example:80",
        ] {
            assert!(is_allowed(allowed), "{allowed}");
        }
        for disallowed in [
            "evil.example:11303",
            "localhost.evil.example",
            "",
            "127.0.0.1.evil.example",
        ] {
            assert!(!is_allowed(disallowed), "{disallowed}");
        }
    }
}
