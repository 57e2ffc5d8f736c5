//! Edge cases 1 to 30: line framing, command names and numbers.

use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{DecodeStep, Decoder, Request};

use super::*;

#[test]
fn edge_1_an_empty_line_is_an_unknown_command() {
    assert_eq!(decode_line(""), unknown_command());
}

#[test]
fn edge_2_a_line_of_222_characters_is_still_parsed() {
    assert_eq!(decode_line(&"x".repeat(222)), unknown_command());
}

#[test]
fn edge_3_a_longer_line_gets_one_bad_format_and_the_next_works() {
    for length in [224, 225, 10_000] {
        let text = format!("{}\r\nlist-tube-used\r\n", "x".repeat(length));
        assert_eq!(
            decode_all(text.as_bytes()),
            [bad_format(), list_tube_used()],
            "{length}"
        );
    }
}

#[test]
fn edge_4_an_overlong_line_is_discarded_and_reported_at_its_end() {
    let mut decoder = Decoder::new(BODY_BYTES_MAX);
    for _ in 0..1_000 {
        decoder.feed(&[b'x'; 1_000]);
        assert_eq!(decoder.step(), DecodeStep::NeedMore);
        assert!(
            decoder.buffered() < 224,
            "{} bytes kept",
            decoder.buffered()
        );
    }
    decoder.feed(b"\r\n");
    assert_eq!(drain(&mut decoder), [bad_format()]);
}

/// beanstalkd also discards the line after such a line. Trellis deliberately does not.
#[test]
fn edge_5_a_cr_on_a_multiple_of_224_ends_the_line_like_any_other() {
    for length in [223, 447, 671] {
        let text = format!("{}\r\nlist-tube-used\r\n", "x".repeat(length));
        assert_eq!(
            decode_all(text.as_bytes()),
            [bad_format(), list_tube_used()],
            "{length}"
        );
    }
}

#[test]
fn edge_6_a_bare_lf_does_not_end_a_line() {
    assert_eq!(decode_all(b"list-tube-used\n"), []);
    assert_eq!(decode_all(b"list-tube-used\n\r\n"), [bad_format()]);
}

/// After a lone CR, beanstalkd stalls until 224 bytes have arrived. Trellis deliberately does not.
#[test]
fn edge_7_a_lone_cr_does_not_stall_the_connection() {
    assert_eq!(
        decode_all(b"use a\rb\r\nlist-tube-used\r\n"),
        [bad_format(), list_tube_used()]
    );
    assert_eq!(
        decode_all(b"list-tube-used\r\r\nlist-tube-used\r\n"),
        [bad_format(), list_tube_used()]
    );
}

#[test]
fn edge_8_a_command_may_come_one_byte_at_a_time() {
    let mut decoder = Decoder::new(BODY_BYTES_MAX);
    for byte in b"list-tube-used\r" {
        decoder.feed(&[*byte]);
        assert_eq!(decoder.step(), DecodeStep::NeedMore);
    }
    decoder.feed(b"\n");
    assert_eq!(decoder.step(), list_tube_used());
}

#[test]
fn edge_9_a_nul_is_a_bad_format_whatever_the_command() {
    assert_all_decode_to(&["use a\0b", "\0", "nosuch\0", "quit\0"], bad_format);
}

#[test]
fn edge_10_a_put_line_with_a_nul_leaves_its_body_as_a_command() {
    assert_eq!(
        decode_all(b"put 0 0 1 1\0\r\na\r\n"),
        [bad_format(), unknown_command()]
    );
}

#[test]
fn edge_11_commands_are_lowercase_and_start_in_column_0() {
    assert_all_decode_to(
        &[
            "LIST-TUBE-USED",
            "Use a",
            " list-tube-used",
            "\tlist-tube-used",
        ],
        unknown_command,
    );
}

#[test]
fn edge_12_a_command_with_arguments_needs_its_space() {
    let commands = [
        "put", "use", "watch", "ignore", "delete", "release", "bury", "touch", "kick", "kick-job",
        "peek",
    ];
    assert_all_decode_to(&commands, unknown_command);
    for command in commands {
        assert_eq!(
            decode_line(&format!("{command} ")),
            bad_format(),
            "{command}"
        );
    }
}

#[test]
fn edge_13_a_command_name_with_trailing_bytes_is_a_bad_format() {
    assert_all_decode_to(
        &[
            "reserve-with-timeout",
            "reserve-job",
            "stats-job",
            "stats-tube",
            "reservex",
            "statsx",
            "stats-foo",
            "list-tubesx",
        ],
        bad_format,
    );
}

#[test]
fn edge_14_incomplete_commands_are_rejected() {
    assert_all_decode_to(&["list-tube", "peek-foo"], unknown_command);
    assert_eq!(decode_line("pause-tube"), bad_format());
}

#[test]
fn edge_15_commands_without_arguments_reject_trailing_bytes() {
    assert_all_decode_to(
        &[
            "stats ",
            "reserve ",
            "list-tubes ",
            "list-tube-used x",
            "list-tubes-watched x",
            "peek-ready x",
            "peek-delayed x",
            "peek-buried x",
        ],
        bad_format,
    );
}

#[test]
fn edge_16_quit_is_matched_by_prefix() {
    assert_all_decode_to(&["quit", "quitx", "quit now"], || {
        DecodeStep::Request(Request::Quit)
    });
}

#[test]
fn edge_17_pipelined_commands_come_in_order() {
    assert_eq!(
        decode_all(b"list-tube-used\r\nquit\r\nlist-tube-used\r\n"),
        [
            list_tube_used(),
            DecodeStep::Request(Request::Quit),
            list_tube_used()
        ],
        "the caller, not the decoder, drops the commands after a quit"
    );
}

#[test]
fn edge_19_extra_spaces_and_leading_zeros_are_accepted() {
    assert_eq!(
        decode_line("delete  1"),
        DecodeStep::Request(Request::Delete(JobId(1)))
    );
    assert_eq!(
        decode_line("peek 0001"),
        DecodeStep::Request(Request::Peek(JobId(1)))
    );
    assert_eq!(
        decode_line("release  1   2  3"),
        DecodeStep::Request(Request::Release {
            job: JobId(1),
            priority: Priority(2),
            delay: Seconds(3)
        })
    );
    assert_eq!(
        decode_all(b"put   0   0  1    1\r\na\r\n"),
        [put(0, 0, 1, b"a")]
    );
}

#[test]
fn edge_20_a_tab_is_not_a_separator() {
    assert_eq!(decode_line("use\ta"), unknown_command());
    assert_all_decode_to(&["put 0\t0 1 1", "pause-tube default\t0"], bad_format);
}

#[test]
fn edge_21_job_commands_reject_trailing_bytes() {
    assert_all_decode_to(
        &[
            "delete 1 ",
            "delete 1 2",
            "peek 1 ",
            "touch 1 2",
            "bury 1 2 3",
            "release 1 2 3 4",
            "stats-job 1 ",
            "kick-job 1x",
            "reserve-job 1x",
        ],
        bad_format,
    );
}

#[test]
fn edge_22_a_missing_argument_is_a_bad_format() {
    assert_all_decode_to(
        &[
            "bury 1",
            "release 1",
            "release 1 2",
            "put 0 0 1",
            "pause-tube default",
        ],
        bad_format,
    );
}

#[test]
fn edge_23_signs_decimals_hex_and_exponents_are_rejected() {
    assert_all_decode_to(
        &[
            "peek -1",
            "peek +1",
            "delete x",
            "put -1 0 1 1",
            "put +1 0 1 1",
            "put 0x1 0 1 1",
            "put 1e3 0 1 1",
            "put 0 1.5 1 1",
        ],
        bad_format,
    );
}

#[test]
fn edge_24_job_ids_are_64_bit() {
    assert_eq!(
        decode_line("peek 18446744073709551615"),
        DecodeStep::Request(Request::Peek(JobId(u64::MAX)))
    );
    assert_eq!(decode_line("peek 18446744073709551616"), bad_format());
    assert_eq!(
        decode_line("peek 0"),
        DecodeStep::Request(Request::Peek(JobId(0)))
    );
    assert_eq!(
        decode_line("delete 0"),
        DecodeStep::Request(Request::Delete(JobId(0)))
    );
}

#[test]
fn edge_25_the_other_numbers_are_32_bit() {
    let max = u32::MAX;
    assert_eq!(
        decode_all(b"put 4294967295 4294967295 4294967295 0\r\n\r\n"),
        [put(max, max, max, b"")]
    );
    assert_eq!(
        decode_line("release 1 4294967295 4294967295"),
        DecodeStep::Request(Request::Release {
            job: JobId(1),
            priority: Priority(max),
            delay: Seconds(max)
        })
    );
    assert_eq!(
        decode_line("pause-tube default 4294967295"),
        DecodeStep::Request(Request::PauseTube {
            tube: TubeName::default_tube(),
            delay: Seconds(max)
        })
    );
    assert_all_decode_to(
        &[
            "put 4294967296 0 1 1",
            "put 0 4294967296 1 1",
            "put 0 0 4294967296 1",
            "put 0 0 1 4294967296",
            "release 1 4294967296 0",
            "release 1 0 4294967296",
            "bury 1 4294967296",
            "pause-tube default 4294967296",
        ],
        bad_format,
    );
}

#[test]
fn edge_26_a_reserve_timeout_has_31_bits() {
    for seconds in [0, 2_147_483_647] {
        assert_eq!(
            decode_line(&format!("reserve-with-timeout {seconds}")),
            DecodeStep::Request(Request::ReserveWithTimeout(Seconds(seconds)))
        );
    }
    for bad in ["2147483648", "4294967296", "-1", "+0", "x"] {
        assert_eq!(
            decode_line(&format!("reserve-with-timeout {bad}")),
            bad_format(),
            "{bad}"
        );
    }
}

#[test]
fn edge_27_bytes_after_a_reserve_timeout_are_ignored() {
    assert_all_decode_to(
        &["reserve-with-timeout 0x", "reserve-with-timeout 0 5"],
        || DecodeStep::Request(Request::ReserveWithTimeout(Seconds(0))),
    );
}

#[test]
fn edge_28_kick_parses_its_bound_leniently() {
    for (text, bound) in [
        ("2junk", 2),
        ("+1", 1),
        (" \t1", 1),
        ("0x10", 0),
        ("\n\u{b}\u{c}7", 7),
        ("1 2 3", 1),
    ] {
        assert_eq!(
            decode_line(&format!("kick {text}")),
            DecodeStep::Request(Request::Kick { bound }),
            "{text}"
        );
    }
    assert_all_decode_to(
        &["kick x", "kick 18446744073709551616", "kick -", "kick +-1"],
        bad_format,
    );
}

#[test]
fn edge_29_a_kick_bound_is_negated_then_truncated_to_32_bits() {
    for (text, bound) in [
        ("4294967297", 1),
        ("4294967296", 0),
        ("-1", u32::MAX),
        ("-4294967295", 1),
        ("18446744073709551615", u32::MAX),
    ] {
        assert_eq!(
            decode_line(&format!("kick {text}")),
            DecodeStep::Request(Request::Kick { bound }),
            "{text}"
        );
    }
}

#[test]
fn edge_30_pause_tube_needs_no_space() {
    for text in ["pause-tubedefault 0", "pause-tube   default   0"] {
        assert_eq!(
            decode_line(text),
            DecodeStep::Request(Request::PauseTube {
                tube: tube("default"),
                delay: Seconds(0)
            })
        );
    }
    assert_all_decode_to(
        &[
            "pause-tube default 0 ",
            "pause-tube default 0 1",
            "pause-tube default0",
        ],
        bad_format,
    );
}
