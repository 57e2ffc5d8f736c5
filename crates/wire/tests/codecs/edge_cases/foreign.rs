//! Tests the detection of connections that start with HTTP, TLS or a PROXY header.

use trellis_wire::beanstalk::{DecodeStep, Decoder, ForeignProtocol};

use super::{BODY_BYTES_MAX, decode_all, drain};

#[test]
fn another_protocol_is_recognized_before_any_command_however_it_is_split() {
    let long = "x".repeat(500);
    let long_url = format!("POST http://a/{long} HTTP/1.1\r\nhOST: a\r\n\r\n");
    let long_path_and_host = format!("POST /{long} HTTP/1.1\r\nhost: {long}\r\n\r\n");
    let long_handshake = format!("\x16\x03\x01{long}\r\n");
    for (start, expected) in [
        (&b"POST / HTTP/1.1\r\n"[..], ForeignProtocol::Http),
        (b"use /a HTTP/1.0\r\n", ForeignProtocol::Http),
        (b"PRI * HTTP/2.0\r\n", ForeignProtocol::Http),
        (long_url.as_bytes(), ForeignProtocol::Http),
        (long_path_and_host.as_bytes(), ForeignProtocol::Http),
        (b"\x16\x03\x01\x02\0\x01\r\n", ForeignProtocol::Tls),
        (long_handshake.as_bytes(), ForeignProtocol::Tls),
        (
            b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n",
            ForeignProtocol::Proxy,
        ),
        (
            b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0\r\n",
            ForeignProtocol::Proxy,
        ),
    ] {
        let input = [start, b"delete 1\r\n"].concat();
        for size in [1, 7, input.len()] {
            let mut decoder = Decoder::new(BODY_BYTES_MAX);
            let steps = input.chunks(size).flat_map(|chunk| {
                decoder.feed(chunk);
                drain(&mut decoder)
            });
            let rest: Vec<DecodeStep> = steps
                .skip_while(|step| matches!(step, DecodeStep::Error { .. }))
                .collect();
            assert_eq!(
                rest,
                [DecodeStep::Foreign(expected)],
                "{}",
                start.escape_ascii()
            );
        }
    }
}

#[test]
fn a_client_that_has_sent_a_command_is_never_mistaken_for_another_protocol() {
    for input in [
        &b"put 0 0 1 25\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n"[..],
        b"put 0 0 1 1 x\r\nHost: a\r\n",
        b"use a\r\nput x\r\nGET / HTTP/1.1\r\nPROXY UNKNOWN\r\n",
        b"\r\nnonsense\r\n\r\n\0\r\n",
    ] {
        let steps = decode_all(input);
        let is_foreign = steps
            .iter()
            .any(|step| matches!(step, DecodeStep::Foreign(_)));
        assert!(!steps.is_empty() && !is_foreign, "{steps:?}");
    }
}
