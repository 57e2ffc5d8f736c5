//! Recognizes other protocols at the start of a connection.

/// A protocol other than beanstalkd's. The server must close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignProtocol {
    /// An HTTP request. A web page or a webhook can send one, and its body would otherwise run as
    /// commands.
    Http,
    /// A PROXY protocol header. Replying to it would shift every later reply by one command.
    Proxy,
    /// A TLS handshake, which a browser or a webhook sender starts for an `https` URL. It is
    /// rejected because a malicious server can plant text in the client's session ticket, and that
    /// text would run as beanstalkd commands.
    Tls,
}

/// The first two bytes of a TLS handshake record: the record type and the major version.
const TLS_HANDSHAKE: &[u8] = &[0x16, 0x03];

impl ForeignProtocol {
    /// Classifies a line, without its CRLF, that follows `empty_lines` consecutive empty lines.
    pub(super) fn detect(line: &[u8], empty_lines: u8) -> Option<Self> {
        // The signature of PROXY version 2 starts with two empty lines and a line with one NUL.
        if line.starts_with(b"PROXY ") || (empty_lines >= 2 && line == b"\0") {
            return Some(Self::Proxy);
        }
        if line.starts_with(TLS_HANDSHAKE) {
            return Some(Self::Tls);
        }
        let is_request_line = matches!(
            line,
            [
                ..,
                b' ',
                b'H',
                b'T',
                b'T',
                b'P',
                b'/',
                b'0'..=b'9',
                b'.',
                b'0'..=b'9'
            ]
        );
        // The Host header identifies an HTTP request whose first line was not recognized. That
        // happens if the line is overlong and has a full URL instead of a path.
        let is_host = line
            .get(..5)
            .is_some_and(|name| name.eq_ignore_ascii_case(b"host:"));
        (is_request_line || is_host).then_some(Self::Http)
    }

    /// Classifies an overlong line by its start. The sender of an HTTP request chooses the URL, and
    /// so can make both the request line and the Host header too long for [`Self::detect`].
    pub(super) fn detect_overlong(start: &[u8]) -> Option<Self> {
        if start.starts_with(TLS_HANDSHAKE) {
            return Some(Self::Tls);
        }
        let method_length = start.iter().position(|byte| !byte.is_ascii_uppercase())?;
        let is_request_line = method_length > 0 && start[method_length..].starts_with(b" /");
        is_request_line.then_some(Self::Http)
    }
}
