//! Recognizes other protocols at the start of a connection.

/// A protocol other than beanstalkd's. The server must close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignProtocol {
    /// An HTTP request. Any web page can make a browser send one, and its body would otherwise run
    /// as commands.
    Http,
    /// A PROXY protocol header. Replying to it would shift every later reply by one command.
    Proxy,
}

impl ForeignProtocol {
    /// Classifies a line, without its CRLF, that follows `empty_lines` consecutive empty lines.
    pub(super) fn detect(line: &[u8], empty_lines: u8) -> Option<Self> {
        // The signature of PROXY version 2 starts with two empty lines and a line with one NUL.
        if line.starts_with(b"PROXY ") || (empty_lines >= 2 && line == b"\0") {
            return Some(Self::Proxy);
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
        // A long URL makes the decoder discard the request line unread, but a browser also sends a
        // Host header.
        let is_host = line
            .get(..5)
            .is_some_and(|name| name.eq_ignore_ascii_case(b"host:"));
        (is_request_line || is_host).then_some(Self::Http)
    }
}
