//! Compares the decoder with tungstenite on seeded streams of valid and mutated frames, split at
//! random.
//!
//! Both must yield the same messages and accept the same streams. They differ only in when they
//! detect an error:
//! - The decoder rejects a frame by its header, whereas tungstenite first waits for the payload.
//! - tungstenite validates text fragment by fragment, whereas the decoder validates the whole
//!   message.
//!
//! Both parse headers with tungstenite's `FrameHeader`, so this does not test that parser.

use std::io::{self, Cursor, Read, Write};

use axum::extract::ws::{CloseFrame, Message};
use bytes::BytesMut;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use trellis_service::{Permit, UNBUDGETED_BYTES};
use tungstenite::{
    Error, Message as ReferenceMessage, WebSocket,
    error::ProtocolError,
    protocol::{Role, WebSocketConfig, frame::FrameHeader},
};

use super::{CONTROL_BYTES_MAX, DecodeResult, Decoder, MESSAGE_BYTES_MAX};

const SEEDS: u64 = 3_000;

// The bits of a frame's first byte.
const FINAL: u8 = 0x80;
const CONTINUATION: u8 = 0x0;
const TEXT: u8 = 0x1;
const BINARY: u8 = 0x2;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xa;

/// Why decoding stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    OutOfInput,
    Closed,
    Rejected,
    /// Only tungstenite distinguishes this from `Rejected`.
    InvalidText,
}

#[test]
fn the_decoder_agrees_with_tungstenite() {
    let mut ends = Vec::new();
    for seed in 0..SEEDS {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut frames = random_frames(&mut rng);
        if rng.random_ratio(2, 3) {
            for _ in 0..rng.random_range(1..=3) {
                mutate(&mut rng, &mut frames);
            }
        }
        ends.push(compare(seed, &mut rng, &frames.concat()));
    }
    for end in [
        End::OutOfInput,
        End::Closed,
        End::Rejected,
        End::InvalidText,
    ] {
        let count = ends.iter().filter(|other| **other == end).count();
        assert!(count >= 20, "only {count} streams ended with {end:?}");
    }
}

/// Asserts that both implementations agree on `bytes`, and returns why tungstenite stopped.
fn compare(seed: u64, rng: &mut StdRng, bytes: &[u8]) -> End {
    let mut decoder = Decoder::default();
    let (mut messages, end) = decode(&mut decoder, rng, bytes);
    let (mut expected, mut expected_end) = decode_with_tungstenite(bytes);
    if (end, expected_end) == (End::Rejected, End::OutOfInput) {
        (expected, expected_end) = decode_with_tungstenite(&complete_last_frame(bytes));
    }
    if expected_end == End::InvalidText {
        // Until the invalid message ends, the decoder still yields the control frames between its
        // fragments.
        let extra = messages.split_off(expected.len().min(messages.len()));
        let is_data = |message: &Message| matches!(message, Message::Text(_) | Message::Binary(_));
        assert!(
            !extra.iter().any(is_data),
            "seed {seed}: data after invalid text"
        );
        let holds_invalid_text = decoder
            .message
            .is_some_and(|message| message.is_text && str::from_utf8(&message.bytes).is_err());
        assert!(
            end == End::Rejected || holds_invalid_text,
            "seed {seed}: invalid text was accepted"
        );
    } else {
        assert_eq!(end, expected_end, "seed {seed}");
    }
    // Not `assert_eq!`, which could print megabytes.
    assert!(messages == expected, "seed {seed}: the messages differ");
    expected_end
}

/// Feeds `bytes` to the decoder in pieces of random sizes.
fn decode(decoder: &mut Decoder, rng: &mut StdRng, mut bytes: &[u8]) -> (Vec<Message>, End) {
    let piece_max = pick(rng, &[1, 7, 300, 9_000, usize::MAX]).max(bytes.len() / 500);
    let (mut input, mut messages) = (BytesMut::new(), Vec::new());
    loop {
        match decoder.step(&mut input) {
            Ok(DecodeResult::Message(close @ Message::Close(_))) => {
                messages.push(close);
                return (messages, End::Closed);
            }
            Ok(DecodeResult::Message(message)) => messages.push(message),
            Ok(DecodeResult::NeedMemory(_)) => decoder.grant(Permit::default()),
            Ok(DecodeResult::NeedInput) if bytes.is_empty() => return (messages, End::OutOfInput),
            Ok(DecodeResult::NeedInput) => {
                let (piece, rest) =
                    bytes.split_at(rng.random_range(1..=piece_max.min(bytes.len())));
                input.extend_from_slice(piece);
                bytes = rest;
            }
            Err(_) => return (messages, End::Rejected),
        }
    }
}

fn decode_with_tungstenite(bytes: &[u8]) -> (Vec<Message>, End) {
    let config = WebSocketConfig::default()
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .max_message_size(Some(MESSAGE_BYTES_MAX));
    let mut socket = WebSocket::from_raw_socket(ReadOnly(bytes), Role::Server, Some(config));
    let mut messages = Vec::new();
    let end = loop {
        match socket.read() {
            Ok(ReferenceMessage::Text(text)) => messages.push(Message::text(text.as_str())),
            Ok(ReferenceMessage::Binary(data)) => messages.push(Message::Binary(data)),
            Ok(ReferenceMessage::Ping(data)) => messages.push(Message::Ping(data)),
            Ok(ReferenceMessage::Pong(data)) => messages.push(Message::Pong(data)),
            // tungstenite substitutes this frame for one with a forbidden close code.
            Ok(ReferenceMessage::Close(Some(frame)))
                if frame.reason.as_str() == "Protocol violation" =>
            {
                break End::Rejected;
            }
            Ok(ReferenceMessage::Close(frame)) => {
                messages.push(Message::Close(frame.map(|frame| CloseFrame {
                    code: frame.code.into(),
                    reason: frame.reason.as_str().into(),
                })));
                break End::Closed;
            }
            Ok(ReferenceMessage::Frame(_)) => unreachable!("`read` returns no raw frames"),
            Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)) => {
                break End::OutOfInput;
            }
            Err(Error::Utf8(_)) => break End::InvalidText,
            Err(Error::Protocol(_) | Error::Capacity(_)) => break End::Rejected,
            Err(error) => panic!("unexpected error: {error}"),
        }
    };
    (messages, end)
}

/// A stream that discards the pongs and close frames that tungstenite writes.
struct ReadOnly<'a>(&'a [u8]);

impl Read for ReadOnly<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for ReadOnly<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends the missing payload of the last frame, as bytes that unmask to zeros. tungstenite must
/// have run out of input on `bytes`, which implies that no frame is longer than the limit.
fn complete_last_frame(bytes: &[u8]) -> Vec<u8> {
    let (mut cursor, mut completed) = (Cursor::new(bytes), bytes.to_vec());
    while let Ok(Some((header, length))) = FrameHeader::parse(&mut cursor) {
        let start = cursor.position() as usize;
        let (end, mask) = (start + length as usize, header.mask.unwrap_or_default());
        completed.extend((bytes.len()..end).map(|index| mask[(index - start) % 4]));
        cursor.set_position(end as u64);
    }
    completed
}

/// Returns the frames of a few fragmented messages, with control frames between them. They are
/// valid, except for an occasional payload just above its limit, forbidden close code or invalid
/// text.
fn random_frames(rng: &mut StdRng) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for _ in 0..rng.random_range(1..=4) {
        let mut opcode = pick(rng, &[TEXT, BINARY]);
        let length = random_length(rng);
        let payload = random_payload(rng, opcode, length);
        let mut rest = &payload[..];
        while rng.random_ratio(2, 5) {
            // A fragment may be empty, or end inside a character.
            let (fragment, tail) = rest.split_at(rng.random_range(0..=rest.len()));
            frames.push(encode(rng, opcode, fragment));
            (opcode, rest) = (CONTINUATION, tail);
            if rng.random_ratio(1, 3) {
                frames.push(random_ping_or_pong(rng));
            }
        }
        frames.push(encode(rng, FINAL | opcode, rest));
    }
    if rng.random_ratio(1, 2) {
        let code: u16 = pick(
            rng,
            &[
                999, 1000, 1001, 1004, 1005, 1011, 1015, 2999, 3000, 4999, 5000,
            ],
        );
        let mut payload = code.to_be_bytes().to_vec();
        payload.extend(random_payload(rng, TEXT, 20));
        payload.truncate(pick(rng, &[0, 1, 2, 22, 22]));
        frames.push(encode(rng, FINAL | CLOSE, &payload));
    }
    frames
}

fn random_ping_or_pong(rng: &mut StdRng) -> Vec<u8> {
    let opcode = pick(rng, &[PING, PONG]);
    let length = if rng.random_ratio(1, 10) {
        CONTROL_BYTES_MAX + rng.random_range(0..=1)
    } else {
        rng.random_range(0..10)
    };
    let payload = random_payload(rng, opcode, length);
    encode(rng, FINAL | opcode, &payload)
}

/// Favors the lengths at which the header's format changes, memory is reserved, or the message is
/// too large.
fn random_length(rng: &mut StdRng) -> usize {
    let boundary = match rng.random_range(0..400) {
        0 => MESSAGE_BYTES_MAX,
        1..=8 => usize::from(u16::MAX),
        9..=48 => UNBUDGETED_BYTES,
        49..=100 => 125,
        _ => return rng.random_range(0..40),
    };
    rng.random_range(boundary - 1..=boundary + 1)
}

fn random_payload(rng: &mut StdRng, opcode: u8, length: usize) -> Vec<u8> {
    if opcode != TEXT {
        let mut payload = vec![0; length];
        rng.fill(&mut payload[..]);
        return payload;
    }
    // Characters of one to four bytes.
    let characters = "a\u{e9}\u{20ac}\u{1f980}";
    let mut payload = characters.repeat(length / characters.len()).into_bytes();
    payload.resize(length, b'.');
    if length > 0 && rng.random_ratio(1, 20) {
        payload[rng.random_range(0..length)] = pick(rng, &[0x80, 0xc3, 0xff]);
    }
    payload
}

/// Encodes a client frame with a random mask. `first` is its first byte.
fn encode(rng: &mut StdRng, first: u8, payload: &[u8]) -> Vec<u8> {
    let mask: [u8; 4] = rng.random();
    let header = FrameHeader {
        mask: Some(mask),
        ..FrameHeader::default()
    };
    let mut bytes = Vec::new();
    header
        .format(payload.len() as u64, &mut bytes)
        .expect("a header");
    bytes[0] = first;
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b));
    bytes
}

/// Corrupts, truncates, removes, repeats or moves one frame.
fn mutate(rng: &mut StdRng, frames: &mut Vec<Vec<u8>>) {
    let index = rng.random_range(0..frames.len());
    let length = frames[index].len();
    if length == 0 {
        return;
    }
    match rng.random_range(0..8) {
        // The first two bytes hold the flags, the opcode and the length.
        0..=2 => {
            frames[index][rng.random_range(0..length.min(2))] ^= 1 << rng.random_range(0..8_u8)
        }
        3 => frames[index][rng.random_range(0..length)] = rng.random(),
        4 => frames[index].truncate(rng.random_range(0..length)),
        5 => frames[index].clear(),
        6 => frames.insert(index, frames[index].clone()),
        _ => frames.swap(0, index),
    }
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
