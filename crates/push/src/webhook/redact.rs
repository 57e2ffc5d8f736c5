//! Keeps credentials out of logs and errors. The path and query of a webhook URL often contain a
//! key.

use reqwest::Url;

use super::headers::Headers;

/// Shorter header values are unlikely to be secrets, and replacing them would garble the text.
const SECRET_BYTES_MIN: usize = 8;
/// The limit on a response's text during redaction. It is far more than is stored as an error.
const TEXT_BYTES_MAX: usize = 16 * 1024;

/// The scheme, host and port of a URL, or nothing if it is invalid.
pub fn url_origin(url: &str) -> String {
    Url::parse(url)
        .map(|url| url.origin().ascii_serialization())
        .unwrap_or_default()
}

/// An absolute or relative URL without its user name, password, query and fragment.
fn url_without_credentials(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let Some((scheme, rest)) = url.split_once("//") else {
        return url.to_owned();
    };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}//{}", &rest[host..])
}

/// Returns the target of a redirect from `url`, without credentials. The target often repeats the
/// path of `url`, which is redacted if it is long enough to be a secret.
pub(super) fn location_text(location: &str, url: &Url) -> String {
    let location = url_without_credentials(location);
    match url.path().trim_end_matches('/') {
        path if path.len() >= SECRET_BYTES_MIN => location.replace(path, "/[redacted]"),
        _ => location,
    }
}

/// Converts a response body to text, and redacts the parts of the request that error pages commonly
/// repeat: the path, the query and the values of custom headers.
pub(super) fn response_text(body: &[u8], url: &Url, headers: &Headers) -> String {
    let values = headers.iter().map(|(_, value)| value);
    let values = values.chain(url.query().unwrap_or_default().split('&'));
    let values = values.filter(|value| value.len() >= SECRET_BYTES_MIN);
    let target = url
        .query()
        .into_iter()
        .chain([url.path()])
        .filter(|part| part.len() > 1);
    let text = String::from_utf8_lossy(body).into_owned();
    target.chain(values).fold(text, |text, secret| {
        // A secret may occur in the marker itself, which would multiply the text with each
        // replacement.
        let mut text = text.replace(secret, "[redacted]");
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text
    })
}

/// Reduces a delivery error to its HTTP status, if it has one. The rest is text from the receiver,
/// which is not logged.
pub(super) fn for_log(error: &str) -> &str {
    match error.split_once(':') {
        Some((status, _)) if status.starts_with("HTTP ") => status,
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_inside_the_marker_does_not_multiply_the_text() {
        let query = format!("{}[[[[[[[[&]]]]]]]]&", "redacted&".repeat(8)).repeat(22);
        let url: Url = format!("https://a.example/?{query}")
            .parse()
            .expect("a URL");
        assert!(response_text(b"redacted", &url, &Headers::default()).len() <= TEXT_BYTES_MAX);
    }

    #[test]
    fn urls_lose_their_credentials() {
        let url = "https://user:word@a.example:8443/in/@me?key=1#part";
        assert_eq!(url_origin(url), "https://a.example:8443");
        assert_eq!(
            url_without_credentials(url),
            "https://a.example:8443/in/@me"
        );
        assert_eq!(url_without_credentials("/in/?key=1"), "/in/");
        let hook = "http://a.example/hooks/T0B1".parse().expect("a URL");
        assert_eq!(
            location_text("https://a.example/hooks/T0B1/", &hook),
            "https://a.example/[redacted]/"
        );
    }

    #[test]
    fn a_response_that_repeats_the_request_is_redacted() {
        let url: Url = "https://a.example/T0/B1?key=2".parse().expect("a URL");
        let given = [("x-key".to_owned(), "12345678".to_owned())].into();
        let headers = Headers::parse(&given).expect("valid headers");
        assert_eq!(
            response_text(b"no /T0/B1?key=2 for 12345678", &url, &headers),
            "no [redacted]?[redacted] for [redacted]"
        );
        assert_eq!(for_log("HTTP 308: redirect to /T0/"), "HTTP 308");
        assert_eq!(for_log("cannot connect: reset"), "cannot connect: reset");
    }
}
