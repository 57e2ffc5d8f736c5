//! The errors for which a request is rejected before it is executed.

/// The reason why a command line, or a put and its body, was rejected (protocol 3.2 and 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// The line is too long, contains a NUL, or has invalid arguments for its command.
    BadFormat,
    /// The line does not start with a known command.
    UnknownCommand,
    /// The two bytes after a body are not CRLF. The body and both bytes were discarded.
    ExpectedCrlf,
    /// The body exceeds the size limit. It was read and discarded.
    JobTooBig,
    /// The node has no memory for the request.
    OutOfMemory,
    /// The node is too busy to receive the body. It was read and discarded.
    Draining,
}

impl ProtocolError {
    /// Whether the connection counts toward `current-producers` despite the error. It does if the
    /// put line was valid and only the CRLF after the body was wrong (protocol 4.6).
    pub const fn marks_as_producer(self) -> bool {
        matches!(self, Self::ExpectedCrlf)
    }
}
