//! A blocking beanstalkd client for tests.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{ReplyDecoder, encode_request},
};

/// Longer than any wait that a test expects of a client.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A blocking client of the beanstalkd protocol.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    decoder: ReplyDecoder,
}

impl Client {
    /// Connects to `address`, with a timeout of five seconds.
    pub fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let decoder = ReplyDecoder::new();
        Ok(Self { stream, decoder })
    }

    /// Connects a client that uses `tube` and watches only that tube. `tube` must not be `default`.
    pub fn for_tube(address: SocketAddr, tube: &TubeName) -> io::Result<Self> {
        let mut client = Self::connect(address)?;
        let default = TubeName::parse(b"default").map_err(io::Error::other)?;
        for request in [
            Request::Use(tube.clone()),
            Request::Watch(tube.clone()),
            Request::Ignore(default),
        ] {
            match client.request(&request)? {
                Reply::Using(_) | Reply::Watching(_) => {}
                other => return Err(unexpected(&request, &other)),
            }
        }
        Ok(client)
    }

    /// Sends one request and waits for its reply.
    pub fn request(&mut self, request: &Request) -> io::Result<Reply> {
        self.send(request)?;
        self.receive()
    }

    /// Sends one request without waiting for its reply.
    pub fn send(&mut self, request: &Request) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        encode_request(request, &mut bytes);
        self.stream.write_all(&bytes)
    }

    /// Waits for the reply to the oldest outstanding request.
    pub fn receive(&mut self) -> io::Result<Reply> {
        let mut bytes = [0; 4096];
        loop {
            if let Some(reply) = self.decoder.step() {
                return reply.map_err(io::Error::other);
            }
            match self.stream.read(&mut bytes)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.decoder.feed(&bytes[..count]),
            }
        }
    }

    /// Returns whether any bytes of a reply have been read already or arrive within `timeout`, and
    /// leaves them for [`Self::receive`]. Fails if the server closes the connection.
    pub fn reply_arrives_within(&mut self, timeout: Duration) -> io::Result<bool> {
        if !self.decoder.buffer_mut().is_empty() {
            return Ok(true);
        }
        self.stream.set_read_timeout(Some(timeout))?;
        let mut byte = [0];
        let peeked = self.stream.peek(&mut byte);
        self.stream.set_read_timeout(Some(READ_TIMEOUT))?;
        match peeked {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => Ok(true),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                ) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Puts a job with a TTR of one hour and returns its ID. Any reply but `INSERTED` is an error.
    pub fn put(&mut self, body: &str, delay: u32) -> io::Result<JobId> {
        let request = Request::Put {
            priority: Priority(1024),
            delay: Seconds(delay),
            ttr: Seconds(3600),
            body: Bytes::copy_from_slice(body.as_bytes()),
        };
        match self.request(&request)? {
            Reply::Inserted(job) => Ok(job),
            other => Err(unexpected(&request, &other)),
        }
    }

    /// Sends `reserve-with-timeout`, and returns the job's ID and body, or `None` for `TIMED_OUT`.
    /// Any other reply is an error.
    pub fn reserve(&mut self, seconds: u32) -> io::Result<Option<(JobId, String)>> {
        let request = Request::ReserveWithTimeout(Seconds(seconds));
        match self.request(&request)? {
            Reply::Reserved { job, body } => Ok(Some((job, text(&body)))),
            Reply::TimedOut => Ok(None),
            other => Err(unexpected(&request, &other)),
        }
    }

    /// Sends a request, and fails unless the reply equals `expected`.
    pub fn expect_reply(&mut self, request: &Request, expected: &Reply) -> io::Result<()> {
        let reply = self.request(request)?;
        if reply == *expected {
            Ok(())
        } else {
            Err(unexpected(request, &reply))
        }
    }

    /// Sends `stats`, `stats-job` or `stats-tube`, and returns the keys and values of the reply.
    pub fn statistics(&mut self, request: &Request) -> io::Result<BTreeMap<String, String>> {
        match self.request(request)? {
            Reply::Ok(yaml) => Ok(parse_yaml_pairs(&text(&yaml))),
            other => Err(unexpected(request, &other)),
        }
    }
}

/// Connects to a server and returns its reply to `stats`.
pub fn stats(address: SocketAddr) -> io::Result<BTreeMap<String, String>> {
    Client::connect(address)?.statistics(&Request::Stats)
}

/// Parses the `key: value` lines of a YAML mapping, and removes the quotes around values.
fn parse_yaml_pairs(yaml: &str) -> BTreeMap<String, String> {
    let pairs = yaml.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn unexpected(request: &Request, reply: &Reply) -> io::Error {
    io::Error::other(format!("unexpected reply to {request:?}: {reply:?}"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_reply_that_was_read_with_the_previous_one_has_arrived() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut client = Client::connect(listener.local_addr()?)?;
        let (mut server, _) = listener.accept()?;
        server.write_all(b"DELETED\r\nBURIED\r\n")?;
        assert_eq!(client.receive()?, Reply::Deleted);
        assert!(client.reply_arrives_within(Duration::from_secs(5))?);
        assert_eq!(client.receive()?, Reply::Buried);
        assert!(!client.reply_arrives_within(Duration::from_millis(1))?);
        Ok(())
    }
}
