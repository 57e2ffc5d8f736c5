//! Assembles WebSocket messages from a client's frames. It does no I/O.

#[cfg(test)]
mod differential;

use std::io::Cursor;

use axum::extract::ws::{CloseFrame, Message, Utf8Bytes};
use bytes::{Buf as _, Bytes, BytesMut};
use trellis_service::{Permit, UNBUDGETED_BYTES};
use trellis_types::limits;
use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{CloseCode, Control, Data, OpCode},
};

pub(super) const MESSAGE_BYTES_MAX: usize = limits::API_REQUEST_BYTES_MAX;
const CONTROL_BYTES_MAX: usize = 125;

/// Why no more messages can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// The client violated the protocol.
    Invalid,
    TooLarge,
    /// The client did not finish a large message in time, while memory was reserved for it.
    TooSlow,
    /// The node had no memory for a message. This is not the client's fault.
    Overloaded,
    Disconnected,
}

#[derive(Debug)]
pub(super) enum DecodeResult {
    Message(Message),
    NeedInput,
    /// The caller must reserve this many bytes and pass the permit to [`Decoder::grant`] before
    /// decoding can continue.
    NeedMemory(usize),
}

#[derive(Default)]
pub(super) struct Decoder {
    /// The data frame whose payload is arriving.
    frame: Option<Frame>,
    /// The message that is being assembled. Control frames may arrive between its frames.
    message: Option<PartialMessage>,
}

struct Frame {
    is_final: bool,
    /// The masking key, rotated so that its first byte applies to the next payload byte.
    mask: [u8; 4],
    remaining: usize,
}

struct PartialMessage {
    is_text: bool,
    bytes: Vec<u8>,
    permit: Option<Permit>,
}

impl Decoder {
    /// Consumes input up to the end of the next message.
    pub(super) fn step(&mut self, input: &mut BytesMut) -> Result<DecodeResult, ReadError> {
        loop {
            let (Some(frame), Some(message)) = (&mut self.frame, &mut self.message) else {
                match self.start_frame(input)? {
                    Some(step) => return Ok(step),
                    None => continue,
                }
            };
            let (start, count) = (message.bytes.len(), frame.remaining.min(input.len()));
            // Memory is reserved only once the data arrives, so that a client cannot hold it by
            // announcing a frame and sending nothing.
            if start + count > UNBUDGETED_BYTES {
                let size = if frame.is_final {
                    start + frame.remaining
                } else {
                    MESSAGE_BYTES_MAX
                };
                if message.permit.is_none() {
                    return Ok(DecodeResult::NeedMemory(size));
                }
                message.bytes.reserve_exact(size - start);
            }
            message.bytes.extend_from_slice(&input[..count]);
            input.advance(count);
            unmask(&mut message.bytes[start..], frame.mask);
            frame.mask.rotate_left(count % 4);
            frame.remaining -= count;
            if frame.remaining > 0 {
                return Ok(DecodeResult::NeedInput);
            }
            let is_final = frame.is_final;
            self.frame = None;
            if let Some(message) = self.message.take_if(|_| is_final) {
                return message.finish().map(DecodeResult::Message);
            }
        }
    }

    /// Attaches a memory permit to the current message. It is released when the message is dropped.
    pub(super) fn grant(&mut self, permit: Permit) {
        if let Some(message) = &mut self.message {
            message.permit = Some(permit);
        }
    }

    /// Returns the permit of the unfinished message, and how many of its bytes have arrived.
    pub(super) fn progress(&self) -> Option<(&Permit, usize)> {
        let message = self.message.as_ref()?;
        Some((message.permit.as_ref()?, message.bytes.len()))
    }

    /// Reads the next frame header. Returns `None` if a data frame has started. A control frame is
    /// consumed only when it is complete.
    fn start_frame(&mut self, input: &mut BytesMut) -> Result<Option<DecodeResult>, ReadError> {
        let mut cursor = Cursor::new(&input[..]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| ReadError::Invalid)?;
        let Some((header, length)) = parsed else {
            return Ok(Some(DecodeResult::NeedInput));
        };
        let header_bytes = cursor.position() as usize;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let has_extension = header.rsv1 || header.rsv2 || header.rsv3;
        let Some(mask) = header.mask.filter(|_| !has_extension) else {
            return Err(ReadError::Invalid);
        };
        let received = self.message.as_ref().map(|message| message.bytes.len());
        match (header.opcode, received) {
            (OpCode::Control(kind), _) if header.is_final && length <= CONTROL_BYTES_MAX => {
                let Some(payload) = input.get(header_bytes..header_bytes + length) else {
                    return Ok(Some(DecodeResult::NeedInput));
                };
                let mut payload = payload.to_vec();
                input.advance(header_bytes + length);
                unmask(&mut payload, mask);
                return Ok(Some(DecodeResult::Message(decode_control(
                    kind,
                    payload.into(),
                )?)));
            }
            (OpCode::Data(kind @ (Data::Text | Data::Binary)), None) => {
                self.message = Some(PartialMessage {
                    is_text: matches!(kind, Data::Text),
                    bytes: Vec::new(),
                    permit: None,
                });
            }
            (OpCode::Data(Data::Continue), Some(_)) => {}
            _ => return Err(ReadError::Invalid),
        }
        if length > MESSAGE_BYTES_MAX - received.unwrap_or(0) {
            return Err(ReadError::TooLarge);
        }
        input.advance(header_bytes);
        self.frame = Some(Frame {
            is_final: header.is_final,
            mask,
            remaining: length,
        });
        Ok(None)
    }
}

impl PartialMessage {
    fn finish(self) -> Result<Message, ReadError> {
        let bytes = match self.permit {
            Some(permit) => permit.attach(self.bytes.into()),
            None => Bytes::from(self.bytes),
        };
        if self.is_text {
            decode_text(bytes).map(Message::Text)
        } else {
            Ok(Message::Binary(bytes))
        }
    }
}

fn decode_control(kind: Control, mut payload: Bytes) -> Result<Message, ReadError> {
    match kind {
        Control::Ping => Ok(Message::Ping(payload)),
        Control::Pong => Ok(Message::Pong(payload)),
        Control::Close if payload.is_empty() => Ok(Message::Close(None)),
        Control::Close if payload.len() >= 2 => {
            let code = payload.get_u16();
            if !CloseCode::from(code).is_allowed() {
                return Err(ReadError::Invalid);
            }
            let reason = decode_text(payload)?;
            Ok(Message::Close(Some(CloseFrame { code, reason })))
        }
        Control::Close | Control::Reserved(_) => Err(ReadError::Invalid),
    }
}

fn decode_text(bytes: Bytes) -> Result<Utf8Bytes, ReadError> {
    Utf8Bytes::try_from(bytes).map_err(|_| ReadError::Invalid)
}

/// Applies the masking key in 64-byte blocks, which the compiler vectorizes.
fn unmask(bytes: &mut [u8], mask: [u8; 4]) {
    let masks: [u8; 64] = std::array::from_fn(|index| mask[index % 4]);
    for block in bytes.chunks_mut(masks.len()) {
        for (byte, mask) in block.iter_mut().zip(&masks) {
            *byte ^= *mask;
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Encodes a masked client frame. `first` is its first byte: the final bit, the extension bits
    /// and the opcode.
    pub(in crate::websocket) fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [1, 2, 3, 4];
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

    fn decode(bytes: &[u8], piece: usize) -> Result<Vec<Message>, ReadError> {
        let (mut decoder, mut input) = (Decoder::default(), BytesMut::new());
        let mut messages = Vec::new();
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            loop {
                match decoder.step(&mut input)? {
                    DecodeResult::Message(message) => messages.push(message),
                    DecodeResult::NeedMemory(_) => decoder.grant(Permit::default()),
                    DecodeResult::NeedInput => break,
                }
            }
        }
        Ok(messages)
    }

    #[test]
    fn messages_do_not_depend_on_how_input_is_split() {
        let large: Vec<u8> = (0..70_001_u32).map(|n| n as u8).collect();
        let frames = [
            frame(0x01, b"caf\xc3"),
            frame(0x89, b"ping"),
            frame(0x00, b""),
            frame(0x80, b"\xa9"),
            frame(0x02, &large[..5_001]),
            frame(0x80, &large[5_001..]),
            frame(0x82, &large),
            frame(0x81, b""),
            frame(0x88, b"\x0f\xa1bye"),
        ];
        let expected = vec![
            Message::Ping(Bytes::from_static(b"ping")),
            Message::text("caf\u{e9}"),
            Message::binary(large.clone()),
            Message::binary(large),
            Message::text(""),
            Message::Close(Some(CloseFrame {
                code: 4001,
                reason: "bye".into(),
            })),
        ];
        for piece in [1, 3, 127, 8_192, 1 << 20] {
            assert_eq!(decode(&frames.concat(), piece), Ok(expected.clone()));
        }
    }

    #[test]
    fn protocol_violations_are_refused() {
        let violations = [
            ("no mask", vec![0x81, 0]),
            ("an extension", frame(0xc1, b"")),
            ("a reserved opcode", frame(0x83, b"")),
            ("nothing to continue", frame(0x80, b"")),
            ("two starts", [frame(0x01, b""), frame(0x81, b"")].concat()),
            ("a fragmented ping", frame(0x09, b"")),
            ("a long ping", frame(0x89, &[0; 126])),
            ("invalid UTF-8", frame(0x81, b"\xff")),
            ("half a close code", frame(0x88, b"\x03")),
            ("a reserved close code", frame(0x88, b"\x03\xed")),
        ];
        for (violation, bytes) in violations {
            assert_eq!(decode(&bytes, 1), Err(ReadError::Invalid), "{violation}");
        }
    }

    #[test]
    fn the_size_limit_covers_all_fragments() {
        let start = frame(0x02, &vec![0; MESSAGE_BYTES_MAX]);
        let decode_with_tail =
            |tail: &[u8]| decode(&[start.clone(), frame(0x80, tail)].concat(), 8_192);
        assert!(decode_with_tail(b"").is_ok());
        assert_eq!(decode_with_tail(b"x"), Err(ReadError::TooLarge));
    }
}
