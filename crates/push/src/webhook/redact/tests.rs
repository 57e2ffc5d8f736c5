//! Tests of the ways in which error pages repeat a request.

use super::*;

fn redacted(target: &str, authorization: &str, body: &str) -> String {
    let url = format!("https://a.example{target}").parse().expect("a URL");
    let given = [("authorization".to_owned(), authorization.to_owned())].into();
    let headers = Headers::parse(&given).expect("valid headers");
    response_text(body.as_bytes(), &url, &headers)
}

#[test]
fn each_part_of_a_url_is_redacted() {
    for (target, body, expected) in [
        ("/a?b=2", "no /a?b=2", "no /[redacted]?[redacted]"),
        ("/T0/B1", "no route T0/B1.", "no route [redacted]."),
        ("/in/Zq8vTn3xWp7L", "no Zq8vTn3xWp7L", "no [redacted]"),
        ("/bot12:x7Kp2/send", "no “x7Kp2”", "no “[redacted]”"),
        ("/?a=1&token=x7Kp2", "bad token: 'x7Kp2'", "bad [redacted]'"),
        (
            "/?a=1&key=x7Kp2",
            "x7Kp2 is unknown",
            "[redacted] is unknown",
        ),
        ("/?key=a%2Bb%2Fc1", "bad a+b/c1", "bad [redacted]"),
        ("/in/пароль", "no ПАРОЛЬ", "no [redacted]"),
    ] {
        assert_eq!(redacted(target, "", body), expected, "{target}");
    }
}

#[test]
fn a_secret_is_redacted_although_it_is_escaped_or_cut() {
    for repeated in [
        "Zq8+vTn/3xW&p7L",
        "zq8+vtn/3xw&p7l",
        "Zq8 vTn/3xW",
        "Zq8%2BvTn%2F3xW%26p7L",
        "Zq8%252BvTn%252F3xW%2526p7L",
        r"Zq8\u002BvTn\/3xW\u0026p7L",
        "Zq8&#43;vTn&#x2F;3xW&amp;p7L",
        "vTn/3xW&p7L",
    ] {
        let body = format!("Invalid key: {repeated}...");
        assert_eq!(
            redacted("/", "Bearer Zq8+vTn/3xW&p7L", &body),
            "Invalid key: [redacted]...",
            "{repeated}"
        );
    }
}

#[test]
fn the_login_of_basic_authentication_is_redacted() {
    let header = format!("Basic {}", STANDARD.encode("shop:hunter2"));
    assert_eq!(
        redacted("/", &header, "hunter2 is wrong for shop"),
        "[redacted] is wrong for [redacted]"
    );
}

#[test]
fn other_text_is_kept() {
    for body in [
        "webhook 1 failed in v1: the bearer token has expired",
        "the shopping cart is 100% full &amp; \\u12 %E2%8 &#",
    ] {
        assert_eq!(
            redacted("/v1/webhook/shop/in?n=1", "Bearer Zq8vTn3xWp7L", body),
            body
        );
    }
}

#[test]
fn a_secret_inside_the_marker_does_not_multiply_the_text() {
    let target = format!("/?{}", "redacted&".repeat(100));
    assert_eq!(redacted(&target, "redacted", "redacted"), MARKER);
}

#[test]
fn a_location_loses_its_credentials_and_those_of_the_request() {
    let url = "http://a.example/hooks/T0B1".parse().expect("a URL");
    for (location, expected) in [
        (
            "https://user:word@b.example:8443/in/@me?key=1#part",
            "https://b.example:8443/in/@me",
        ),
        (
            "https://a.example/hooks/T0B1/",
            "https://a.example/[redacted]/",
        ),
        ("/v2/T0B1?key=1", "/v2/[redacted]"),
    ] {
        assert_eq!(location_text(location, &url, &Headers::default()), expected);
    }
}

#[test]
fn the_log_gets_no_text_from_the_receiver() {
    assert_eq!(for_log("HTTP 308: redirect to /T0/"), "HTTP 308");
    assert_eq!(for_log("cannot connect: reset"), "cannot connect: reset");
}
