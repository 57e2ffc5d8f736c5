//! The incremental decoder for the requests of a beanstalkd client.
//!
//! The caller appends received bytes, then calls [`Decoder::step`] until it needs more. The result
//! does not depend on how the input is split. After a malformed request, the decoder reports an
//! error and continues with the remaining input.

use bytes::{Buf, Bytes, BytesMut};
use trellis_types::limits::LINE_BYTES_MAX;

use super::{
    ForeignProtocol, ProtocolError, Request, StatsCounter,
    parser::{self, ParsedLine, PutHeader},
    proxy::ProxyMessage,
};

/// A body of at least this size is returned as a slice of the read buffer. A smaller one is copied,
/// because that is cheaper than keeping the whole buffer allocated.
pub const SHARED_BODY_BYTES_MIN: usize = 2_048;

/// Decodes the bytes of one connection into requests, without doing I/O (protocol 1 and 2).
///
/// Once [`Self::step`] needs more input, the buffer holds at most one partial command line or body.
/// Overlong lines and oversized bodies are discarded as they arrive, and an announced length
/// allocates nothing. The caller must limit how much it feeds between steps.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    state: State,
    body_bytes_max: u32,
    /// The number of consecutive empty lines so far, or `None` once a line has parsed as a command.
    /// Other protocols are detected only until then, because the body of a later, malformed put may
    /// contain anything.
    leading_empty_lines: Option<u8>,
    proxy_lines: ProxyLines,
}

/// Which lines of `trellis proxy` are recognized. The others are unknown commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProxyLines {
    None,
    /// Only a hello, and only as the next line.
    Hello,
    /// All except a hello.
    AfterHello,
}

/// The result of [`Decoder::step`].
#[derive(Debug, PartialEq, Eq)]
pub enum DecodeStep {
    /// A valid command, including its body if it is a put.
    Request(Request),
    /// An invalid command, to which the server must send an error reply.
    Error {
        error: ProtocolError,
        /// The `stats` counter that the command increments despite the error.
        counter: Option<StatsCounter>,
    },
    /// A line from `trellis proxy`. This occurs only after [`Decoder::allow_hello`].
    Proxy(Box<ProxyMessage>),
    /// The client uses another protocol. All further input is discarded.
    Foreign(ForeignProtocol),
    /// The buffer holds no complete request, so the caller must feed more bytes.
    NeedMore,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Reading a command line. The first `scanned` bytes of the buffer contain no complete CRLF.
    Line { scanned: usize },
    /// Discarding the rest of an overlong line. `after_cr` is set if the last discarded byte was a
    /// CR.
    LongLine { after_cr: bool },
    /// Waiting for the body of a put and its CRLF.
    Body(PutHeader),
    /// Discarding an oversized or refused body. `remaining` includes the two bytes after it.
    SkipBody {
        remaining: u64,
        error: ProtocolError,
    },
    /// Discarding all input, because the client uses another protocol.
    Discard,
}

impl Decoder {
    /// `body_bytes_max` is beanstalkd's `max-job-size`.
    pub fn new(body_bytes_max: u32) -> Self {
        Self {
            buffer: BytesMut::new(),
            state: State::Line { scanned: 0 },
            body_bytes_max,
            leading_empty_lines: Some(0),
            proxy_lines: ProxyLines::None,
        }
    }

    /// Recognizes [`ProxyMessage::Hello`] if it is the next line.
    pub fn allow_hello(&mut self) {
        self.proxy_lines = ProxyLines::Hello;
    }

    /// Changes `max-job-size` for the puts whose first line has not been decoded yet.
    pub fn set_body_bytes_max(&mut self, body_bytes_max: u32) {
        self.body_bytes_max = body_bytes_max;
    }

    /// Recognizes the other [`ProxyMessage`]s from now on.
    pub fn allow_proxy_messages(&mut self) {
        self.proxy_lines = ProxyLines::AfterHello;
    }

    /// Appends bytes received from the client.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The input buffer, so that a socket can be read directly into it. The caller must only
    /// append.
    pub fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The number of bytes that were received but not consumed yet.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns whether every command that has begun to arrive has been decoded.
    pub fn is_between_commands(&self) -> bool {
        self.buffer.is_empty() && matches!(self.state, State::Line { .. })
    }

    /// Returns the number of bytes still missing from the current put's body, including its CRLF,
    /// for admission control.
    ///
    /// Returns `None` if no body is expected, or if an oversized one is being discarded. The value
    /// is valid after a step that returned [`DecodeStep::NeedMore`].
    pub fn pending_body_bytes(&self) -> Option<usize> {
        match self.state {
            State::Body(header) => {
                Some((header.body_bytes as usize + 2).saturating_sub(self.buffer.len()))
            }
            _ => None,
        }
    }

    /// Returns the body length from the current put's command line, or `None` if the decoder is not
    /// collecting a body.
    pub fn announced_body_bytes(&self) -> Option<u32> {
        match self.state {
            State::Body(header) => Some(header.body_bytes),
            _ => None,
        }
    }

    /// Decodes the next line if it is that of a valid put, so that the caller can decide on the
    /// body before [`Self::step`] takes it. Returns [`Self::announced_body_bytes`].
    pub fn start_body(&mut self) -> Option<u32> {
        let window = &self.buffer[..self.buffer.len().min(LINE_BYTES_MAX)];
        if let State::Line { scanned } = self.state
            && window.starts_with(b"put")
            && let Some(length) = find_crlf(window, scanned)
            && let Ok(ParsedLine::Put(header)) = parser::parse(&window[..length])
            && header.body_bytes <= self.body_bytes_max
        {
            if self.proxy_lines == ProxyLines::Hello {
                self.proxy_lines = ProxyLines::None;
            }
            self.leading_empty_lines = None;
            self.buffer.advance(length + 2);
            self.state = State::Body(header);
        }
        self.announced_body_bytes()
    }

    /// Discards the current body as it arrives. A step reports `error` after its end.
    pub fn refuse_body(&mut self, error: ProtocolError) {
        if let State::Body(header) = self.state {
            let remaining = u64::from(header.body_bytes) + 2;
            self.state = State::SkipBody { remaining, error };
        }
    }

    /// Returns how many bytes of an oversized or refused body remain to be discarded.
    pub fn bytes_to_discard(&self) -> u64 {
        match self.state {
            State::SkipBody { remaining, .. } => remaining,
            _ => 0,
        }
    }

    /// Decodes the next request or error from the buffer. Call this until it returns
    /// [`DecodeStep::NeedMore`].
    pub fn step(&mut self) -> DecodeStep {
        loop {
            match self.state {
                State::Line { scanned } => {
                    let window = &self.buffer[..self.buffer.len().min(LINE_BYTES_MAX)];
                    let Some(length) = find_crlf(window, scanned) else {
                        if window.len() < LINE_BYTES_MAX {
                            self.state = State::Line {
                                scanned: window.len(),
                            };
                            return DecodeStep::NeedMore;
                        }
                        if self.leading_empty_lines.is_some()
                            && let Some(foreign) = ForeignProtocol::detect_overlong(window)
                        {
                            return self.reject(foreign);
                        }
                        if self.proxy_lines == ProxyLines::Hello {
                            self.proxy_lines = ProxyLines::None;
                        }
                        self.state = State::LongLine { after_cr: false };
                        continue;
                    };
                    if self.proxy_lines != ProxyLines::None {
                        let expects_hello = self.proxy_lines == ProxyLines::Hello;
                        if expects_hello {
                            self.proxy_lines = ProxyLines::None;
                        }
                        if let Some(message) = ProxyMessage::parse(&window[..length])
                            && matches!(message, ProxyMessage::Hello { .. }) == expects_hello
                        {
                            self.buffer.advance(length + 2);
                            self.state = State::Line { scanned: 0 };
                            return DecodeStep::Proxy(Box::new(message));
                        }
                    }
                    let line = parser::parse(&window[..length]);
                    if let Some(empty_lines) = self.leading_empty_lines {
                        if let Some(foreign) =
                            ForeignProtocol::detect(&window[..length], empty_lines)
                        {
                            return self.reject(foreign);
                        }
                        self.leading_empty_lines = match line {
                            Ok(_) => None,
                            Err(_) if length == 0 => Some(empty_lines.saturating_add(1)),
                            Err(_) => Some(0),
                        };
                    }
                    self.buffer.advance(length + 2);
                    self.state = State::Line { scanned: 0 };
                    match line {
                        Ok(ParsedLine::Request(request)) => return DecodeStep::Request(request),
                        Ok(ParsedLine::Put(header) | ParsedLine::PutWithTrailingBytes(header))
                            if header.body_bytes > self.body_bytes_max =>
                        {
                            self.state = State::SkipBody {
                                remaining: u64::from(header.body_bytes) + 2,
                                error: ProtocolError::JobTooBig,
                            };
                        }
                        Ok(ParsedLine::Put(header)) => self.state = State::Body(header),
                        Ok(ParsedLine::PutWithTrailingBytes(_)) => {
                            return DecodeStep::Error {
                                error: ProtocolError::BadFormat,
                                counter: Some(StatsCounter::Put),
                            };
                        }
                        Err(rejection) => {
                            return DecodeStep::Error {
                                error: rejection.error,
                                counter: rejection.counter,
                            };
                        }
                    }
                }
                State::LongLine { after_cr } => {
                    if let Some(length) = find_long_line_end(&self.buffer, after_cr) {
                        self.buffer.advance(length);
                        self.state = State::Line { scanned: 0 };
                        return DecodeStep::Error {
                            error: ProtocolError::BadFormat,
                            counter: None,
                        };
                    }
                    let after_cr = self.buffer.last().map_or(after_cr, |last| *last == b'\r');
                    self.buffer.clear();
                    self.state = State::LongLine { after_cr };
                    return DecodeStep::NeedMore;
                }
                State::Body(header) => {
                    let length = header.body_bytes as usize;
                    if self.buffer.len() < length + 2 {
                        return DecodeStep::NeedMore;
                    }
                    self.state = State::Line { scanned: 0 };
                    if &self.buffer[length..length + 2] != b"\r\n" {
                        self.buffer.advance(length + 2);
                        return DecodeStep::Error {
                            error: ProtocolError::ExpectedCrlf,
                            counter: Some(StatsCounter::Put),
                        };
                    }
                    let body = self.take_body(length);
                    let PutHeader {
                        priority,
                        delay,
                        ttr,
                        ..
                    } = header;
                    return DecodeStep::Request(Request::Put {
                        priority,
                        delay,
                        ttr,
                        body,
                    });
                }
                State::Discard => {
                    self.buffer.clear();
                    return DecodeStep::NeedMore;
                }
                State::SkipBody { remaining, error } => {
                    let available = self.buffer.len() as u64;
                    if available < remaining {
                        self.buffer.clear();
                        self.state = State::SkipBody {
                            remaining: remaining - available,
                            error,
                        };
                        return DecodeStep::NeedMore;
                    }
                    // The cast is safe, because `remaining` does not exceed the buffer's length.
                    self.buffer.advance(remaining as usize);
                    self.state = State::Line { scanned: 0 };
                    return DecodeStep::Error {
                        error,
                        counter: Some(StatsCounter::Put),
                    };
                }
            }
        }
    }

    /// Discards the buffer and all further input of a client that uses another protocol.
    fn reject(&mut self, foreign: ForeignProtocol) -> DecodeStep {
        self.buffer.clear();
        self.state = State::Discard;
        DecodeStep::Foreign(foreign)
    }

    fn take_body(&mut self, length: usize) -> Bytes {
        let body = if length < SHARED_BODY_BYTES_MIN {
            let body = Bytes::copy_from_slice(&self.buffer[..length]);
            self.buffer.advance(length);
            body
        } else {
            self.buffer.split_to(length).freeze()
        };
        self.buffer.advance(2);
        body
    }
}

/// Returns the offset of the first CRLF in `bytes`. The first `scanned` bytes are known to contain
/// none, although the last of them may be its CR.
fn find_crlf(bytes: &[u8], scanned: usize) -> Option<usize> {
    let mut from = scanned;
    while let Some(found) = memchr::memchr(b'\n', &bytes[from..]) {
        let lf = from + found;
        if lf > 0 && bytes[lf - 1] == b'\r' {
            return Some(lf - 1);
        }
        from = lf + 1;
    }
    None
}

/// Returns the number of bytes up to and including the CRLF that ends an overlong line. `after_cr`
/// means that a CR preceded `bytes`.
fn find_long_line_end(bytes: &[u8], after_cr: bool) -> Option<usize> {
    if after_cr && bytes.first() == Some(&b'\n') {
        return Some(1);
    }
    find_crlf(bytes, 0).map(|length| length + 2)
}
