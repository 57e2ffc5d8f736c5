//! Tests the Adf codec against an independent client that follows the protocol's specification.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_wire::adf::{BodyEncodingError, Encoding, RequestError, Success};

use crate::support::{
    adf_client::{ACTIONS, FrameFormat, Reply},
    adf_properties,
};

const FORMATS: [(Encoding, FrameFormat); 2] = [
    (Encoding::Json, FrameFormat::Json),
    (Encoding::Binary, FrameFormat::Binary),
];

#[test]
fn each_action_is_decoded_and_gets_its_response_fields() {
    for (encoding, format) in FORMATS {
        for action in ACTIONS {
            let frame = format.request(action, "r-1", "/order/new", "grün".as_bytes());
            let request = encoding.decode_request(&frame).expect("a request");
            let body = if action.ends_with("push") {
                "grün"
            } else {
                ""
            };
            assert_eq!(request.body, body.as_bytes(), "{action}");
            let success = match action {
                "lpush" | "rpush" => Success::Pushed(1 << 40),
                "count" | "clear" => Success::Count(7),
                "pull" => Success::Pulled {
                    body: "grün".into(),
                    duplications: 2,
                    message_id: 1 << 40,
                },
                _ => Success::Empty,
            };
            let response = encoding
                .encode_response(&request, &Ok(success))
                .expect("the body can be encoded");
            let is_pull = action == "pull";
            let expected = Reply {
                action: action.to_owned(),
                id: "r-1".to_owned(),
                queue: "/order/new".to_owned(),
                result: "ok".to_owned(),
                body: is_pull.then(|| "grün".into()),
                duplications: is_pull.then_some(2),
                message: (is_pull || action.ends_with("push")).then_some(1 << 40),
                count: matches!(action, "count" | "clear").then_some(7),
            };
            assert_eq!(format.reply(&response), Some(expected));

            let failed = encoding.encode_response(&request, &Err("it is full".to_owned()));
            let reply = format
                .reply(&failed.expect("words"))
                .expect("the error response can be parsed");
            assert_eq!(reply.result, "it is full");
            assert_eq!((reply.body, reply.message, reply.count), (None, None, None));
        }
    }
}

/// Returns the error response to an invalid frame.
fn error_reply(encoding: Encoding, format: FrameFormat, frame: &[u8]) -> Reply {
    match encoding.decode_request(frame) {
        Err(RequestError::Invalid(response)) => format.reply(&response).expect("a reply"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_invalid_request_gets_an_error_response_if_its_id_is_readable() {
    for (encoding, format) in FORMATS {
        for (action, id, queue, expected_error) in [
            ("push", "1", "q", "unknown action"),
            ("pull", "1", "no name", "invalid queue name"),
            ("pull", "1", "", "invalid queue name"),
            ("pull", "", "q", "the requestid has 0"),
        ] {
            let reply = error_reply(encoding, format, &format.request(action, id, queue, b""));
            assert!(reply.result.starts_with(expected_error), "{}", reply.result);
            assert_eq!((&*reply.id, &*reply.queue), (id, queue));
        }
    }
    let long = "i".repeat(33);
    let request_frame = |format: FrameFormat| format.request("pull", &long, "q", b"");
    let reply = error_reply(
        Encoding::Json,
        FrameFormat::Json,
        &request_frame(FrameFormat::Json),
    );
    assert_eq!(
        reply.result,
        "the requestid has 33 characters; expected 1 to 32"
    );
    assert!(
        Encoding::Binary
            .decode_request(&request_frame(FrameFormat::Binary))
            .is_ok()
    );

    let mut push = FrameFormat::Binary.request("rpush", "1", "q", b"body");
    push.push(0);
    let reply = error_reply(Encoding::Binary, FrameFormat::Binary, &push);
    assert_eq!(
        reply.result,
        "unexpected bytes after the end of the request"
    );
    for end in 4..push.len() - 1 {
        let reply = error_reply(Encoding::Binary, FrameFormat::Binary, &push[..end]);
        assert_eq!(
            (&*reply.id, &*reply.result),
            ("1", "the frame is truncated")
        );
    }
    for end in 0..4 {
        let decoded = Encoding::Binary.decode_request(&push[..end]);
        assert!(
            matches!(decoded, Err(RequestError::Unreadable(_))),
            "{decoded:?}"
        );
    }
    for text in [
        "",
        "1",
        "[]",
        "{}",
        "{\"requestid\": 1}",
        "{\"requestid\": \"1\"",
    ] {
        let decoded = Encoding::Json.decode_request(text.as_bytes());
        assert!(
            matches!(decoded, Err(RequestError::Unreadable(_))),
            "{decoded:?}"
        );
    }
}

#[test]
fn a_body_that_an_encoding_cannot_represent_is_an_error() {
    let encode_pull_response = |encoding: Encoding, format: FrameFormat, body: Vec<u8>| {
        let request = encoding.decode_request(&format.request("pull", "1", "q", b""));
        let success = Success::Pulled {
            body: body.into(),
            duplications: 0,
            message_id: 1,
        };
        encoding.encode_response(&request.expect("a request"), &Ok(success))
    };
    let json = encode_pull_response(Encoding::Json, FrameFormat::Json, vec![0xff]);
    assert_eq!(json, Err(BodyEncodingError::NotUtf8));
    assert!(encode_pull_response(Encoding::Json, FrameFormat::Json, vec![b'a'; 70_000]).is_ok());
    let binary = encode_pull_response(Encoding::Binary, FrameFormat::Binary, vec![b'a'; 65_536]);
    assert_eq!(binary, Err(BodyEncodingError::TooLong(65_536)));
    assert!(
        encode_pull_response(Encoding::Binary, FrameFormat::Binary, vec![0xff; 65_535]).is_ok()
    );
}

/// Mutates valid frames, because purely random bytes would rarely contain a request ID.
#[test]
fn mutated_frames_satisfy_the_codec_properties() {
    let seed = std::env::var("TRELLIS_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let (first, rounds) = seed.map_or((1, 20_000), |seed: u64| (seed, 1));
    for seed in first..first + rounds {
        let mut random = StdRng::seed_from_u64(seed);
        let format = [FrameFormat::Json, FrameFormat::Binary][random.random_range(0..2)];
        let action = ACTIONS[random.random_range(0..ACTIONS.len())];
        let body: Vec<u8> = (0..random.random_range(0..9))
            .map(|_| random.random())
            .collect();
        let mut frame = format.request(action, "id-1", "/a/queue", &body);
        for _ in 0..random.random_range(0..4) {
            let offset = random.random_range(0..frame.len());
            match random.random_range(0..4) {
                0 => frame[offset] = random.random(),
                1 => frame.truncate(offset.max(1)),
                2 => frame.insert(offset, random.random()),
                _ => frame.extend_from_within(offset..),
            }
        }
        let result = std::panic::catch_unwind(|| adf_properties::check(&frame));
        assert!(
            result.is_ok(),
            "seed {seed}; replay: TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-wire --test codecs adf::; frame \"{}\"",
            frame.escape_ascii()
        );
    }
}
