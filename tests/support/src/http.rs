//! An HTTP client that sends requests exactly as a test writes them.

use std::io::{Read, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::waiting::MAX_WAIT;

pub struct Answer {
    pub status: u16,
    /// The status line and headers, in lowercase.
    pub head: String,
    pub body: String,
}

impl Answer {
    /// Reads a response up to the end of the connection.
    pub fn read(mut from: impl Read) -> Self {
        let mut bytes = Vec::new();
        // The node resets the connection after its response if it has not read the whole request.
        let ended = from.read_to_end(&mut bytes);
        assert!(!bytes.is_empty(), "no answer: {ended:?}");
        let text = String::from_utf8(bytes).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no answer: {text}"));
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Self { status, head: head.to_ascii_lowercase(), body: body.to_owned() }
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}

pub fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(MAX_WAIT)).unwrap();
    stream
}

pub fn send(address: &str, request: &str) -> Answer {
    let mut stream = connect(address);
    stream.write_all(request.as_bytes()).unwrap();
    Answer::read(stream)
}
