//! An HTTP server that records webhook requests and responds as the test specifies.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// A webhook request that the receiver got.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    /// The headers, with names in lowercase.
    pub headers: Vec<(String, String)>,
    /// The request body.
    pub body: Vec<u8>,
    /// The sender's port, which identifies the connection.
    pub port: u16,
}

impl Delivery {
    /// Returns the value of the header with this lowercase name, or an empty string.
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value)
    }
}

/// What the receiver does with a request.
#[derive(Clone, Debug)]
pub enum Reaction {
    /// Responds with this status code. The string is either empty or an extra header line that ends
    /// in CRLF.
    Respond(u16, &'static str),
    /// Sends nothing for this long, then closes the connection.
    Hang(Duration),
    /// Closes the connection without a response.
    Close,
}

/// A webhook receiver on loopback. It runs until the test process exits.
pub struct Receiver {
    /// The listening address.
    pub address: SocketAddr,
    deliveries: Arc<Mutex<Vec<Delivery>>>,
}

impl Receiver {
    /// Starts a receiver on a free port. It records each request and then calls `react` for it.
    pub fn start(react: impl Fn(&Delivery) -> Reaction + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = listener.local_addr().expect("an address");
        let deliveries: Arc<Mutex<Vec<Delivery>>> = Arc::default();
        let (react, log) = (Arc::new(react), Arc::clone(&deliveries));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (react, log) = (Arc::clone(&react), Arc::clone(&log));
                thread::spawn(move || serve(&stream, &*react, &log));
            }
        });
        Self {
            address,
            deliveries,
        }
    }

    /// Returns the URL to configure as the webhook.
    pub fn url(&self) -> String {
        format!("http://{}/in", self.address)
    }

    /// Returns all requests received so far.
    pub fn deliveries(&self) -> Vec<Delivery> {
        self.deliveries
            .lock()
            .expect("the lock is not poisoned")
            .clone()
    }
}

fn serve(
    stream: &TcpStream,
    react: &dyn Fn(&Delivery) -> Reaction,
    log: &Mutex<Vec<Delivery>>,
) -> Option<()> {
    let mut reader = BufReader::new(stream);
    while let Some(mut delivery) = read_request(&mut reader).ok().flatten() {
        delivery.port = stream.peer_addr().ok()?.port();
        log.lock().ok()?.push(delivery.clone());
        match react(&delivery) {
            Reaction::Respond(status, header) => {
                let text = "response from the receiver";
                let length = text.len();
                let head =
                    format!("HTTP/1.1 {status} Status\r\ncontent-length: {length}\r\n{header}\r\n");
                (&*stream)
                    .write_all(format!("{head}{text}").as_bytes())
                    .ok()?;
            }
            Reaction::Hang(time) => {
                thread::sleep(time);
                return None;
            }
            Reaction::Close => return None,
        }
    }
    None
}

fn read_request(reader: &mut BufReader<&TcpStream>) -> io::Result<Option<Delivery>> {
    let mut delivery = Delivery::default();
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    loop {
        line.clear();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(": ") else {
            break;
        };
        let header = (name.to_ascii_lowercase(), value.to_owned());
        delivery.headers.push(header);
    }
    let length = delivery.header("content-length").parse().unwrap_or(0);
    delivery.body.resize(length, 0);
    reader.read_exact(&mut delivery.body)?;
    Ok(Some(delivery))
}
