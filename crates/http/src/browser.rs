//! Detects cross-site requests and DNS rebinding from the headers that browsers send. Without these
//! checks, a web page could make its visitor's browser send requests to a port that requires no
//! token, or to a reverse proxy that adds a token.

use std::{borrow::Cow, net::IpAddr};

use axum::http::{HeaderMap, Method};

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
    let host = header_text(headers, "host").unwrap_or_default();
    cross_site_header_at(&host, headers)
}

/// Like [`cross_site_header`], but allows for a reverse proxy that rewrites `Host`. The request is
/// also accepted if `Sec-Fetch-Site` is `same-origin`, or if the page's origin matches
/// `X-Forwarded-Host`. A page can set neither header without a CORS preflight, which is refused.
pub(crate) fn cross_site_header_for_any_host(headers: &HeaderMap) -> Option<String> {
    let is_same_origin =
        header_text(headers, "sec-fetch-site").is_some_and(|site| site == "same-origin");
    // Each proxy of a chain may append the host that it was asked for.
    let is_from_forwarded_host = header_text(headers, "x-forwarded-host").is_some_and(|hosts| {
        let first = hosts.split(',').next().unwrap_or_default();
        cross_site_header_at(first.trim(), headers).is_none()
    });
    if is_same_origin || is_from_forwarded_host {
        return None;
    }
    cross_site_header(headers)
}

/// Like [`cross_site_header`], for a request that the browser sent to `host`.
fn cross_site_header_at(host: &str, headers: &HeaderMap) -> Option<String> {
    let site = header_text(headers, "sec-fetch-site");
    if let Some(site) = site
        .as_deref()
        .filter(|site| !matches!(*site, "none" | "same-origin"))
    {
        return Some(format!("Sec-Fetch-Site: {site}"));
    }
    let (name, url) = page_header(headers)?;
    // A proxy that terminates TLS changes the scheme, so that is not compared.
    let page_host = url
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next());
    let page_host = page_host.filter(|page_host| !page_host.is_empty());
    // A proxy may drop the port. That is harmless if the browser has compared the origins itself.
    let is_same = |page_host: &str| {
        page_host.eq_ignore_ascii_case(host)
            || (site.is_some() && without_port(page_host).eq_ignore_ascii_case(host))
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

/// Whether this is a GET request from a web browser, which any link or image can trigger. A page
/// cannot change `User-Agent` without a CORS preflight, which is refused.
pub(crate) fn is_browser_get(method: &Method, headers: &HeaderMap) -> bool {
    // PowerShell's HTTP client also calls itself Mozilla.
    let is_browser = header_text(headers, "user-agent")
        .is_some_and(|agent| agent.starts_with("Mozilla/") && !agent.contains("PowerShell/"));
    is_browser && method == Method::GET
}

/// Whether a browser's GET request has no header that identifies the page that caused it. Over
/// plain HTTP, a page can send such a request by loading an image with the policy `no-referrer`.
pub(crate) fn may_be_from_hidden_page(method: &Method, headers: &HeaderMap) -> bool {
    let shows_source = headers.contains_key("sec-fetch-site") || page_header(headers).is_some();
    is_browser_get(method, headers) && !shows_source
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

    /// Returns the headers of a request to 127.0.0.1:11302.
    fn request(headers: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut request_headers = HeaderMap::new();
        request_headers.insert("host", "127.0.0.1:11302".parse().expect("a value"));
        for (name, value) in headers {
            request_headers.insert(*name, value.parse().expect("a value"));
        }
        request_headers
    }

    #[test]
    fn only_a_page_from_the_same_host_and_port_is_same_origin() {
        let is_cross_site = |headers| {
            let headers = request(headers);
            [cross_site_header, cross_site_header_for_any_host].map(|find| find(&headers).is_some())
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
            assert_eq!(is_cross_site(same_origin), [false; 2], "{same_origin:?}");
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
            assert_eq!(is_cross_site(cross_origin), [true; 2], "{cross_origin:?}");
        }
    }

    #[test]
    fn a_proxy_may_replace_the_host_only_where_any_host_is_allowed() {
        for (header, is_own_page) in [
            (("sec-fetch-site", "same-origin"), true),
            (("x-forwarded-host", "ops.example:8080"), true),
            (("x-forwarded-host", "ops.example:8080, inner"), true),
            (("sec-fetch-site", "same-site"), false),
            (("x-forwarded-host", "ops.example"), false),
            (("x-forwarded-host", "queues.ops.example:8080"), false),
            (("x-forwarded-host", ""), false),
        ] {
            let headers = request(&[("origin", "http://ops.example:8080"), header]);
            let found = cross_site_header_for_any_host(&headers);
            assert_eq!(found.is_none(), is_own_page, "{header:?}");
            assert!(cross_site_header(&headers).is_some(), "{header:?}");
        }
    }

    #[test]
    fn only_a_browsers_get_without_a_source_may_be_from_a_hidden_page() {
        let browser = (
            "user-agent",
            "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0",
        );
        let script = (
            "user-agent",
            "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4.6",
        );
        for (method, headers, is_hidden) in [
            (Method::GET, &[browser][..], true),
            (Method::POST, &[browser], false),
            (Method::GET, &[browser, ("sec-fetch-site", "none")], false),
            (Method::GET, &[browser, ("referer", "http://a/")], false),
            (Method::GET, &[script], false),
            (Method::GET, &[], false),
        ] {
            let found = may_be_from_hidden_page(&method, &request(headers));
            assert_eq!(found, is_hidden, "{method} {headers:?}");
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
