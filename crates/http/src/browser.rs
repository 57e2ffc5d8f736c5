//! Recognizes requests that a web page makes a browser send. The page would otherwise use its visitor's network access.

use std::{borrow::Cow, net::IpAddr};

use axum::http::HeaderMap;

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<Cow<'a, str>> {
    Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()))
}

/// The header that names the page, with its value. Browsers send `Origin` unless the method is GET or HEAD, and
/// `Sec-Fetch-Site` only to HTTPS and loopback addresses, which leaves `Referer` for an image on plain HTTP.
fn page(headers: &HeaderMap) -> Option<(&'static str, Cow<'_, str>)> {
    let origin = text(headers, "origin").map(|origin| ("Origin", origin));
    origin.or_else(|| {
        let referer = text(headers, "referer").filter(|_| !headers.contains_key("sec-fetch-site"));
        referer.map(|referer| ("Referer", referer))
    })
}

/// The header that shows a page from another host or port.
pub(crate) fn cross_site(headers: &HeaderMap) -> Option<String> {
    let site = text(headers, "sec-fetch-site");
    if let Some(site) = site
        .as_deref()
        .filter(|site| !matches!(*site, "none" | "same-origin"))
    {
        return Some(format!("Sec-Fetch-Site: {site}"));
    }
    let (name, url) = page(headers)?;
    let host = text(headers, "host").unwrap_or_default();
    // A proxy that terminates TLS changes the scheme, so that is not compared.
    let from = url
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next());
    let from = from.filter(|from| !from.is_empty());
    // A proxy may drop the port. That is harmless if the browser has compared the origins itself.
    let is_same = |from: &str| {
        from.eq_ignore_ascii_case(&host)
            || (site.is_some() && without_port(from).eq_ignore_ascii_case(&host))
    };
    match from {
        Some(from) if is_same(from) => None,
        from => Some(format!("{name}: {}", from.unwrap_or(&url))),
    }
}

/// Whether a page sent the request, rather than a program or a user who typed the address.
pub(crate) fn is_from_page(headers: &HeaderMap) -> bool {
    page(headers).is_some() || text(headers, "sec-fetch-site").is_some_and(|site| site != "none")
}

/// The name in `Host`, unless it is an address or one of `known`. With DNS rebinding, a page's own name leads to this
/// port, and its requests look same-origin.
pub(crate) fn unknown_host(headers: &HeaderMap, known: &[String]) -> Option<String> {
    let host = text(headers, "host")?;
    let name = without_port(&host);
    let is_known = is_address(&host) || known.iter().any(|known| known.eq_ignore_ascii_case(name));
    (!is_known).then(|| name.to_owned())
}

/// Whether `host`, with or without a port, is an address or `localhost`.
pub(crate) fn is_address(host: &str) -> bool {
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
    fn a_page_is_at_home_only_where_it_was_loaded_from() {
        let page = |headers: &[(&'static str, &'static str)]| {
            let mut all = HeaderMap::new();
            all.insert("host", "127.0.0.1:11302".parse().expect("a value"));
            for (name, value) in headers {
                all.insert(*name, value.parse().expect("a value"));
            }
            cross_site(&all)
        };
        for own in [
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
            assert_eq!(page(own), None, "{own:?}");
        }
        for others in [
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
            assert!(page(others).is_some(), "{others:?}");
        }
    }

    #[test]
    fn the_host_must_be_an_address_or_an_allowed_name() {
        let is_allowed = |host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("host", host.parse().expect("a value"));
            unknown_host(&headers, &["queues.example".to_owned()]).is_none()
        };
        for own in [
            "127.0.0.1:11303",
            "localhost",
            "[::1]:11303",
            "[::1]",
            "10.0.0.7",
            "Queues.example:80",
        ] {
            assert!(is_allowed(own), "{own}");
        }
        for other in [
            "evil.example:11303",
            "localhost.evil.example",
            "",
            "127.0.0.1.evil.example",
        ] {
            assert!(!is_allowed(other), "{other}");
        }
    }
}
