//! Tests the edge cases of docs/internals/beanstalkd-protocol.md that depend only on parsing. Test
//! names include the number of the edge case.
//!
//! The protocol scripts cover the cases that involve jobs, tubes or time.

mod bodies;
mod counters;
mod foreign;
mod lines;

use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{DecodeStep, Decoder, ProtocolError, Request, StatsCounter};

pub(crate) const BODY_BYTES_MAX: u32 = 65_535;

/// Feeds `bytes` to a new decoder, and returns its steps until it needs more input.
pub(crate) fn decode_all(bytes: &[u8]) -> Vec<DecodeStep> {
    let mut decoder = Decoder::new(BODY_BYTES_MAX);
    decoder.feed(bytes);
    drain(&mut decoder)
}

pub(crate) fn drain(decoder: &mut Decoder) -> Vec<DecodeStep> {
    let mut steps = Vec::new();
    loop {
        match decoder.step() {
            DecodeStep::NeedMore => return steps,
            step => steps.push(step),
        }
    }
}

/// Appends a CRLF to `text` and decodes it, which must yield exactly one step.
pub(crate) fn decode_line(text: &str) -> DecodeStep {
    let mut steps = decode_all(format!("{text}\r\n").as_bytes());
    assert_eq!(steps.len(), 1, "{text:?} decoded to {steps:?}");
    steps.remove(0)
}

pub(crate) fn error_step(error: ProtocolError, counter: Option<StatsCounter>) -> DecodeStep {
    DecodeStep::Error { error, counter }
}

pub(crate) fn bad_format() -> DecodeStep {
    error_step(ProtocolError::BadFormat, None)
}

pub(crate) fn unknown_command() -> DecodeStep {
    error_step(ProtocolError::UnknownCommand, None)
}

pub(crate) fn list_tube_used() -> DecodeStep {
    DecodeStep::Request(Request::ListTubeUsed)
}

pub(crate) fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a tube name")
}

pub(crate) fn put(pri: u32, delay: u32, ttr: u32, body: &[u8]) -> DecodeStep {
    DecodeStep::Request(Request::Put {
        priority: Priority(pri),
        delay: Seconds(delay),
        ttr: Seconds(ttr),
        body: body.to_vec().into(),
    })
}

#[track_caller]
pub(crate) fn assert_all_decode_to(lines: &[&str], expected: fn() -> DecodeStep) {
    for text in lines {
        assert_eq!(decode_line(text), expected(), "{text:?}");
    }
}
