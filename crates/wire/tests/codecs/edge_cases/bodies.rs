//! Edge cases 31 to 53: tube names and job bodies.

use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{DecodeStep, Decoder, ProtocolError, Request, StatsCounter};

use super::*;

#[test]
fn edge_31_tube_names_accept_the_protocol_alphabet() {
    for name in ["A-Za-z09-+/;.$_()", "a-", "0", "default"] {
        assert_eq!(
            decode_line(&format!("use {name}")),
            DecodeStep::Request(Request::Use(tube(name)))
        );
    }
    assert_eq!(decode_line("use -a"), bad_format());
}

#[test]
fn edge_32_any_other_byte_in_a_name_is_a_bad_format() {
    for byte in (1..=255u8).filter(|byte| !TubeName::allows(*byte)) {
        for command in ["use", "watch", "ignore", "stats-tube"] {
            let text = [command.as_bytes(), b" a", &[byte], b"b\r\n"].concat();
            assert_eq!(decode_all(&text), [bad_format()], "{command} {byte:#x}");
        }
        let text = [b"pause-tube a", &[byte][..], b"b 0\r\n"].concat();
        assert_eq!(decode_all(&text), [bad_format()], "pause-tube {byte:#x}");
    }
}

#[test]
fn edge_33_200_bytes_is_the_longest_name() {
    let (longest, longer) = ("n".repeat(200), "n".repeat(201));
    assert_eq!(
        decode_line(&format!("use {longest}")),
        DecodeStep::Request(Request::Use(tube(&longest)))
    );
    for command in ["use", "watch", "ignore", "stats-tube"] {
        assert_eq!(
            decode_line(&format!("{command} {longer}")),
            bad_format(),
            "{command}"
        );
    }
    assert_eq!(
        decode_line(&format!("pause-tube {longer} 0")),
        error_step(ProtocolError::BadFormat, Some(StatsCounter::PauseTube))
    );
}

#[test]
fn edge_34_the_longest_legal_command_is_accepted() {
    let name = "n".repeat(200);
    let text = format!("pause-tube {name} 4294967295");
    assert_eq!(text.len() + 2, 224);
    assert_eq!(
        decode_line(&text),
        DecodeStep::Request(Request::PauseTube {
            tube: tube(&name),
            delay: Seconds(u32::MAX)
        })
    );
}

#[test]
fn edge_35_a_name_must_follow_exactly_one_space() {
    assert_all_decode_to(
        &[
            "use  two",
            "watch a b",
            "watch a 5",
            "ignore a ",
            "stats-tube  a",
        ],
        bad_format,
    );
}

#[test]
fn edge_37_a_body_may_be_empty() {
    assert_eq!(decode_all(b"put 0 0 1 0\r\n\r\n"), [put(0, 0, 1, b"")]);
}

#[test]
fn edge_38_a_body_is_opaque() {
    assert_eq!(
        decode_all(b"put 0 0 1 6\r\na\r\n\0\r\n\r\n"),
        [put(0, 0, 1, b"a\r\n\0\r\n")]
    );
}

#[test]
fn edge_39_a_body_of_exactly_the_limit_is_accepted() {
    let body = vec![b'b'; 65_535];
    let text = [b"put 0 0 1 65535\r\n", &body[..], b"\r\n"].concat();
    assert_eq!(decode_all(&text), [put(0, 0, 1, &body)]);

    let body = vec![b'b'; 65_536];
    let text = [b"put 0 0 1 65536\r\n", &body[..], b"\r\nlist-tube-used\r\n"].concat();
    assert_eq!(
        decode_all(&text),
        [
            error_step(ProtocolError::JobTooBig, Some(StatsCounter::Put)),
            list_tube_used()
        ]
    );
}

#[test]
fn edge_40_job_too_big_is_reported_after_the_body_is_skipped() {
    let mut decoder = Decoder::new(10);
    decoder.feed(b"put 0 0 1 100000\r\n");
    assert_eq!(decoder.step(), DecodeStep::NeedMore);
    for _ in 0..1_000 {
        decoder.feed(&[b'x'; 100]);
        assert_eq!(decoder.step(), DecodeStep::NeedMore);
        assert_eq!(decoder.buffered(), 0, "the body is not buffered");
        assert_eq!(
            decoder.pending_body_bytes(),
            None,
            "a discarded body is not pending"
        );
    }
    // The two bytes after an oversized body need not be CRLF.
    decoder.feed(b"yylist-tube-used\r\n");
    let too_big = error_step(ProtocolError::JobTooBig, Some(StatsCounter::Put));
    assert_eq!(drain(&mut decoder), [too_big, list_tube_used()]);
}

/// The test does not send the 4 GiB body. It checks only that the command line reserves no memory
/// for it.
#[test]
fn edge_40_a_huge_announced_length_allocates_nothing() {
    let mut decoder = Decoder::new(u32::MAX);
    decoder.feed(b"put 0 0 1 4294967295\r\nhello");
    assert_eq!(decoder.step(), DecodeStep::NeedMore);
    assert_eq!(decoder.announced_body_bytes(), Some(u32::MAX));
    assert_eq!(
        decoder.pending_body_bytes(),
        Some(u32::MAX as usize + 2 - 5)
    );
    assert!(decoder.buffer_mut().capacity() < 1_024);
}

#[test]
fn edge_41_the_size_is_checked_before_trailing_garbage() {
    let text = [
        b"put 0 0 1 70000 zzz\r\n",
        &[b'x'; 70_002][..],
        b"list-tube-used\r\n",
    ]
    .concat();
    assert_eq!(
        decode_all(&text),
        [
            error_step(ProtocolError::JobTooBig, Some(StatsCounter::Put)),
            list_tube_used()
        ]
    );
}

#[test]
fn edge_42_a_missing_crlf_consumes_exactly_two_bytes() {
    let steps = decode_all(b"put 0 0 1 3\r\nabcdef\r\n");
    assert_eq!(
        steps,
        [
            error_step(ProtocolError::ExpectedCrlf, Some(StatsCounter::Put)),
            unknown_command()
        ]
    );
}

#[test]
fn edge_43_a_short_body_consumes_the_start_of_the_next_line() {
    let steps = decode_all(b"put 0 0 1 5\r\nabc\r\nlist-tube-used\r\n");
    assert_eq!(
        steps,
        [
            error_step(ProtocolError::ExpectedCrlf, Some(StatsCounter::Put)),
            unknown_command()
        ]
    );
}

#[test]
fn edge_44_a_malformed_put_line_does_not_consume_the_body() {
    let steps = decode_all(b"put 0 0 1 1 9\r\na\r\n");
    assert_eq!(
        steps,
        [
            error_step(ProtocolError::BadFormat, Some(StatsCounter::Put)),
            unknown_command()
        ]
    );
}

#[test]
fn edge_45_a_put_counts_as_soon_as_its_four_numbers_parse() {
    assert_eq!(
        decode_line("put 0 0 1 1x"),
        error_step(ProtocolError::BadFormat, Some(StatsCounter::Put))
    );
    assert_eq!(
        decode_line("put 0 0 1 1 "),
        error_step(ProtocolError::BadFormat, Some(StatsCounter::Put))
    );
    assert_eq!(decode_line("put 0 0 1 x"), bad_format());
    let DecodeStep::Request(request) = &decode_all(b"put 0 0 1 0\r\n\r\n")[0] else {
        panic!("expected a request")
    };
    assert_eq!(request.stats_counter(), Some(StatsCounter::Put));
}

#[test]
fn edge_47_only_expected_crlf_marks_the_client_as_a_producer() {
    assert!(ProtocolError::ExpectedCrlf.marks_as_producer());
    for error in [
        ProtocolError::BadFormat,
        ProtocolError::UnknownCommand,
        ProtocolError::JobTooBig,
    ] {
        assert!(!error.marks_as_producer(), "{error:?}");
    }
}

#[test]
fn edge_53_five_hundred_pipelined_puts_are_decoded() {
    let mut bytes = Vec::new();
    for number in 0..500 {
        bytes.extend(format!("put {number} 0 1 3\r\nabc\r\n").bytes());
    }
    let expected: Vec<_> = (0..500).map(|number| put(number, 0, 1, b"abc")).collect();
    assert_eq!(decode_all(&bytes), expected);
}

#[test]
fn a_refused_body_is_discarded_however_much_of_it_has_arrived() {
    let rest = b"quit\r\n\r\nlist-tube-used\r\n";
    for arrived in 0..rest.len() {
        let mut decoder = Decoder::new(10);
        decoder.feed(b"put 0 0 1 6\r\n");
        decoder.feed(&rest[..arrived]);
        assert_eq!(decoder.start_body(), Some(6));
        decoder.refuse_body(ProtocolError::Draining);
        if arrived < 8 {
            assert_eq!(decoder.step(), DecodeStep::NeedMore);
        }
        decoder.feed(&rest[arrived..]);
        let refused = error_step(ProtocolError::Draining, Some(StatsCounter::Put));
        assert_eq!(decoder.step(), refused);
        assert_eq!(decoder.step(), list_tube_used());
    }
}
