//! Adf.QueueServer's protocol as its specification has it.

#[path = "property/adf.rs"]
mod adf;
#[path = "property/any_frame.rs"]
mod any_frame;

use adf::{ACTIONS, Form, Reply};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_wire::adf::{Done, Encoding, Misread, Unsayable};

const FORMS: [(Encoding, Form); 2] = [
    (Encoding::Json, Form::Json),
    (Encoding::Binary, Form::Binary),
];

#[test]
fn each_action_is_read_and_answered_with_what_belongs_to_it() {
    for (encoding, form) in FORMS {
        for action in ACTIONS {
            let frame = form.request(action, "r-1", "/order/new", "grün".as_bytes());
            let request = encoding.read(&frame).expect("a request");
            let body = if action.ends_with("push") {
                "grün"
            } else {
                ""
            };
            assert_eq!(request.body, body.as_bytes(), "{action}");
            let done = match action {
                "lpush" | "rpush" => Done::Pushed(1 << 40),
                "count" | "clear" => Done::Counted(7),
                "pull" => Done::Pulled {
                    body: "grün".into(),
                    duplications: 2,
                    message: 1 << 40,
                },
                _ => Done::Plainly,
            };
            let answer = encoding
                .answer(&request, &Ok(done))
                .expect("it can be said");
            let pulls = action == "pull";
            let expected = Reply {
                action: action.to_owned(),
                id: "r-1".to_owned(),
                queue: "/order/new".to_owned(),
                result: "ok".to_owned(),
                body: pulls.then(|| "grün".into()),
                duplications: pulls.then_some(2),
                message: (pulls || action.ends_with("push")).then_some(1 << 40),
                count: matches!(action, "count" | "clear").then_some(7),
            };
            assert_eq!(form.reply(&answer), Some(expected));

            let failed = encoding.answer(&request, &Err("it is full".to_owned()));
            let reply = form.reply(&failed.expect("words")).expect("a reply");
            assert_eq!(reply.result, "it is full");
            assert_eq!((reply.body, reply.message, reply.count), (None, None, None));
        }
    }
}

/// The answer to a wrong frame.
fn refused(encoding: Encoding, form: Form, frame: &[u8]) -> Reply {
    match encoding.read(frame) {
        Err(Misread::Answer(answer)) => form.reply(&answer).expect("a reply"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn whoever_can_be_told_is_told_what_is_wrong() {
    for (encoding, form) in FORMS {
        for (action, id, queue, why) in [
            ("push", "1", "q", "unknown action"),
            ("pull", "1", "no name", "invalid queue name"),
            ("pull", "1", "", "invalid queue name"),
            ("pull", "", "q", "the requestid has 0"),
        ] {
            let reply = refused(encoding, form, &form.request(action, id, queue, b""));
            assert!(reply.result.starts_with(why), "{}", reply.result);
            assert_eq!((&*reply.id, &*reply.queue), (id, queue));
        }
    }
    let long = "i".repeat(33);
    let asks = |form: Form| form.request("pull", &long, "q", b"");
    let reply = refused(Encoding::Json, Form::Json, &asks(Form::Json));
    assert_eq!(
        reply.result,
        "the requestid has 33 characters; expected 1 to 32"
    );
    assert!(Encoding::Binary.read(&asks(Form::Binary)).is_ok());

    let mut push = Form::Binary.request("rpush", "1", "q", b"body");
    push.push(0);
    let reply = refused(Encoding::Binary, Form::Binary, &push);
    assert_eq!(
        reply.result,
        "unexpected bytes after the end of the request"
    );
    for end in 4..push.len() - 1 {
        let reply = refused(Encoding::Binary, Form::Binary, &push[..end]);
        assert_eq!(
            (&*reply.id, &*reply.result),
            ("1", "the frame is truncated")
        );
    }
    for end in 0..4 {
        let read = Encoding::Binary.read(&push[..end]);
        assert!(matches!(read, Err(Misread::Unreadable(_))), "{read:?}");
    }
    for text in [
        "",
        "1",
        "[]",
        "{}",
        "{\"requestid\": 1}",
        "{\"requestid\": \"1\"",
    ] {
        let read = Encoding::Json.read(text.as_bytes());
        assert!(matches!(read, Err(Misread::Unreadable(_))), "{read:?}");
    }
}

#[test]
fn a_body_that_does_not_go_into_an_encoding_is_not_sent_in_it() {
    let said = |encoding: Encoding, form: Form, body: Vec<u8>| {
        let request = encoding.read(&form.request("pull", "1", "q", b""));
        let done = Done::Pulled {
            body: body.into(),
            duplications: 0,
            message: 1,
        };
        encoding.answer(&request.expect("a request"), &Ok(done))
    };
    let json = said(Encoding::Json, Form::Json, vec![0xff]);
    assert_eq!(json, Err(Unsayable::NoText));
    assert!(said(Encoding::Json, Form::Json, vec![b'a'; 70_000]).is_ok());
    let binary = said(Encoding::Binary, Form::Binary, vec![b'a'; 65_536]);
    assert_eq!(binary, Err(Unsayable::TooLong(65_536)));
    assert!(said(Encoding::Binary, Form::Binary, vec![0xff; 65_535]).is_ok());
}

/// Sound frames with a few bytes changed, cut and doubled: pure noise has no request id.
#[test]
fn byte_soup_is_digested() {
    let seed = std::env::var("TRELLIS_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let (first, rounds) = seed.map_or((1, 20_000), |seed: u64| (seed, 1));
    for seed in first..first + rounds {
        let mut random = StdRng::seed_from_u64(seed);
        let form = [Form::Json, Form::Binary][random.random_range(0..2)];
        let action = ACTIONS[random.random_range(0..ACTIONS.len())];
        let body: Vec<u8> = (0..random.random_range(0..9))
            .map(|_| random.random())
            .collect();
        let mut frame = form.request(action, "id-1", "/a/queue", &body);
        for _ in 0..random.random_range(0..4) {
            let at = random.random_range(0..frame.len());
            match random.random_range(0..4) {
                0 => frame[at] = random.random(),
                1 => frame.truncate(at.max(1)),
                2 => frame.insert(at, random.random()),
                _ => frame.extend_from_within(at..),
            }
        }
        let checked = std::panic::catch_unwind(|| any_frame::check(&frame));
        assert!(
            checked.is_ok(),
            "seed {seed}; replay: TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-wire --test adf; frame \"{}\"",
            frame.escape_ascii()
        );
    }
}
