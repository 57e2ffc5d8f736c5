//! Tests that requests and replies round-trip, however the network splits the byte stream.

use bytes::{Bytes, BytesMut};
use proptest::{collection::vec, prelude::*};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{DecodeStep, Reply, Request, client::encode_request};

use crate::support::chunked::{decode_replies, decode_requests};

fn tube() -> impl Strategy<Value = TubeName> {
    "[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]{0,199}".prop_map(|text| {
        TubeName::parse(text.as_bytes()).expect("the pattern generates valid names")
    })
}

fn body() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        vec(any::<u8>(), 0..40),
        // A body that looks like protocol text.
        Just(b"\r\n\r\nquit\r\n".to_vec()),
        // Sizes around the threshold above which a body is a slice of the buffer rather than a
        // copy.
        vec(any::<u8>(), 2_040..2_060),
    ]
    .prop_map(Bytes::from)
}

fn request() -> impl Strategy<Value = Request> {
    let job = || any::<u64>().prop_map(JobId);
    let priority = || any::<u32>().prop_map(Priority);
    let seconds = || any::<u32>().prop_map(Seconds);
    prop_oneof![
        4 => (priority(), seconds(), seconds(), body()).prop_map(|(priority, delay, ttr, body)| {
            Request::Put { priority, delay, ttr, body }
        }),
        1 => tube().prop_map(Request::Use),
        1 => tube().prop_map(Request::Watch),
        1 => tube().prop_map(Request::Ignore),
        1 => tube().prop_map(Request::StatsTube),
        1 => (0..=i32::MAX as u32).prop_map(|s| Request::ReserveWithTimeout(Seconds(s))),
        1 => job().prop_map(Request::ReserveJob),
        1 => job().prop_map(Request::Delete),
        1 => (job(), priority(), seconds())
            .prop_map(|(job, priority, delay)| Request::Release { job, priority, delay }),
        1 => (job(), priority()).prop_map(|(job, priority)| Request::Bury { job, priority }),
        1 => job().prop_map(Request::Touch),
        1 => any::<u32>().prop_map(|bound| Request::Kick { bound }),
        1 => job().prop_map(Request::KickJob),
        1 => job().prop_map(Request::Peek),
        1 => job().prop_map(Request::StatsJob),
        1 => (tube(), seconds()).prop_map(|(tube, delay)| Request::PauseTube { tube, delay }),
        2 => prop::sample::select(vec![
            Request::Reserve,
            Request::PeekReady,
            Request::PeekDelayed,
            Request::PeekBuried,
            Request::Stats,
            Request::ListTubes,
            Request::ListTubesWatched,
            Request::ListTubeUsed,
            Request::Quit,
        ]),
    ]
}

fn reply() -> impl Strategy<Value = Reply> {
    let job = || any::<u64>().prop_map(JobId);
    prop_oneof![
        job().prop_map(Reply::Inserted),
        job().prop_map(Reply::InsertedBuried),
        tube().prop_map(Reply::Using),
        (job(), body()).prop_map(|(job, body)| Reply::Reserved { job, body }),
        (job(), body()).prop_map(|(job, body)| Reply::Found { job, body }),
        body().prop_map(Reply::Ok),
        any::<usize>().prop_map(Reply::Watching),
        any::<u32>().prop_map(Reply::Kicked),
        prop::sample::select(vec![
            Reply::Buried,
            Reply::DeadlineSoon,
            Reply::TimedOut,
            Reply::Deleted,
            Reply::Released,
            Reply::Touched,
            Reply::NotIgnored,
            Reply::KickedJob,
            Reply::Paused,
            Reply::NotFound,
            Reply::OutOfMemory,
            Reply::InternalError,
            Reply::Draining,
            Reply::BadFormat,
            Reply::UnknownCommand,
            Reply::ExpectedCrlf,
            Reply::JobTooBig,
        ]),
    ]
}

/// Returns a mix of valid, invalid and overlong lines, and of bodies with and without a correct
/// CRLF.
fn mixed_input() -> Vec<u8> {
    let mut input = Vec::new();
    input.extend_from_slice(b"list-tube-used\r\n\r\nuse a\rb\r\nuse a\nb\r\nquit\0\r\n");
    input.extend_from_slice(b"put 0 0 1 5\r\nhello\r\nput 1 2 3 0\r\n\r\n");
    input.extend_from_slice(b"put 0 0 1 3\r\nabcdef\r\nput 0 0 1 9 9\r\nput 0 0 1 30\r\n");
    input.extend_from_slice(&[b'\r'; 32]);
    for length in [222, 223, 224, 225, 447, 448] {
        input.extend_from_slice(&vec![b'x'; length]);
        input.extend_from_slice(b"\r\nlist-tubes\r\n");
        input.extend_from_slice(&vec![b'\r'; length]);
        input.extend_from_slice(b"\nstats\r\n");
    }
    input.extend_from_slice(b"put 7 7 7 20\r\nput 0 0 1 1\r\na\r\nquit\r\nkick 5");
    input
}

proptest! {
    #[test]
    fn splitting_the_stream_does_not_change_the_result(chunk_sizes in vec(1usize..9, 0..40)) {
        prop_assert_eq!(decode_requests(&mixed_input(), &chunk_sizes, 20), decode_requests(&mixed_input(), &[], 20));
    }

    #[test]
    fn requests_round_trip(
        requests in vec(request(), 1..12),
        chunk_sizes in vec(1usize..900, 0..8),
    ) {
        let mut bytes = BytesMut::new();
        for request in &requests {
            encode_request(request, &mut bytes);
        }
        let expected: Vec<_> = requests.into_iter().map(DecodeStep::Request).collect();
        prop_assert_eq!(decode_requests(&bytes, &chunk_sizes, 65_535), expected);
    }

    #[test]
    fn replies_round_trip(
        replies in vec(reply(), 1..12),
        chunk_sizes in vec(1usize..900, 0..8),
    ) {
        let mut bytes = BytesMut::new();
        for reply in &replies {
            reply.encode(&mut bytes);
        }
        let expected: Vec<_> = replies.into_iter().map(Ok).collect();
        prop_assert_eq!(decode_replies(&bytes, &chunk_sizes), expected);
    }
}

#[test]
fn malformed_replies_are_errors() {
    for line in [
        "",
        "HELLO",
        "INSERTED",
        "INSERTED x",
        "INSERTED 1 ",
        "TIMED_OUT 1",
        "OK -1",
    ] {
        let replies = decode_replies(format!("{line}\r\n").as_bytes(), &[]);
        assert!(matches!(replies[..], [Err(_)]), "{line:?} gave {replies:?}");
    }
    assert!(
        matches!(decode_replies(b"OK 1\r\nabc", &[])[..], [Err(_)]),
        "a body without its CRLF"
    );
    assert!(
        matches!(decode_replies(b"DELETED\n", &[])[..], [Err(_)]),
        "a bare LF"
    );
    assert!(
        matches!(decode_replies(&[b'x'; 600], &[])[..], [Err(_)]),
        "an overlong line"
    );
}
