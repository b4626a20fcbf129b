//! A minimal HTTP and WebSocket client. It shares no code with the project's own clients.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

/// A cluster's API on one node.
pub struct Endpoint {
    pub address: String,
    pub cluster: &'static str,
    pub token: String,
    /// The timeout for each step of a request.
    pub timeout: Duration,
}

impl Endpoint {
    /// Calls a function with an `Idempotency-Key`. Returns the status and the body.
    pub async fn call(&self, function: &str, arguments: &Value, key: u64) -> Result<(u16, Value), String> {
        let (Self { address, cluster, token, timeout }, body) = (self, arguments.to_string());
        let request = format!(
            "POST /v1/{cluster}/call/{function} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\
             authorization: Bearer {token}\r\nidempotency-key: {key}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let exchange = async {
            let (mut stream, mut answer) = (TcpStream::connect(address).await?, String::new());
            stream.write_all(request.as_bytes()).await?;
            stream.read_to_string(&mut answer).await.map(|_| answer)
        };
        let answer = within(*timeout, exchange).await?;
        let parse = || {
            let (head, body) = answer.split_once("\r\n\r\n")?;
            Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).ok()?))
        };
        parse().ok_or_else(|| format!("an incomplete answer: {answer}"))
    }

    /// Follows a stream from its oldest event, or after the message with `last_id`. Returns the status and the body.
    pub async fn follow(&self, stream: &str, last_id: Option<String>) -> Result<(u16, EventSource), String> {
        let Self { address, cluster, token, timeout } = self;
        let last_id = last_id.map(|id| format!("last-event-id: {id}\r\n")).unwrap_or_default();
        let request = format!(
            "GET /v1/{cluster}/streams/{stream}?after=start HTTP/1.1\r\nhost: {address}\r\n\
             authorization: Bearer {token}\r\n{last_id}\r\n"
        );
        let exchange = async {
            let mut stream = BufReader::new(TcpStream::connect(address).await?);
            stream.write_all(request.as_bytes()).await?;
            let status = Head::read(&mut stream).await?.word(1).parse().map_err(io::Error::other)?;
            io::Result::Ok((status, EventSource { stream, unread: Vec::new(), timeout: *timeout }))
        };
        within(*timeout, exchange).await
    }

    /// Opens a WebSocket with version 2 of the protocol.
    pub async fn socket(&self) -> Result<Socket, String> {
        let Self { address, cluster, token, timeout } = self;
        let uri = format!("ws://{address}/v1/{cluster}/session").parse().expect("the address is valid");
        let request = ClientRequestBuilder::new(uri).with_sub_protocol("zraft.2");
        let request = request.with_header("authorization", format!("Bearer {token}"));
        let stream = within(*timeout, TcpStream::connect(address)).await?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let (stream, _) = within(*timeout, client_async(request, stream)).await?;
        Ok(Socket { stream: Box::new(stream), timeout: *timeout })
    }
}

/// The first line and the headers of a request or a response.
pub struct Head(String);

impl Head {
    pub async fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Self> {
        let mut text = String::new();
        while !text.ends_with("\r\n\r\n") {
            if stream.read_line(&mut text).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(Self(text))
    }

    /// Returns a word of the first line.
    pub fn word(&self, place: usize) -> &str {
        self.0.split(' ').nth(place).unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.0.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }
}

/// A chunked response with server-sent events.
pub struct EventSource {
    stream: BufReader<TcpStream>,
    unread: Vec<u8>,
    timeout: Duration,
}

impl EventSource {
    /// Returns the fields of the next message that has data.
    pub async fn next(&mut self) -> Result<BTreeMap<String, String>, String> {
        loop {
            let Some(end) = self.unread.windows(2).position(|pair| pair == b"\n\n") else {
                within(self.timeout, self.read_chunk()).await?;
                continue;
            };
            let text = String::from_utf8_lossy(self.unread.drain(..end + 2).as_slice()).into_owned();
            let fields = text.lines().filter_map(|line| line.split_once(": "));
            let message: BTreeMap<_, _> = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            if message.contains_key("data") {
                return Ok(message);
            }
        }
    }

    async fn read_chunk(&mut self) -> io::Result<()> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await?;
        let size = usize::from_str_radix(line.trim_end(), 16).ok().filter(|size| *size > 0);
        let size = size.ok_or(io::ErrorKind::UnexpectedEof)?;

        let mut chunk = vec![0; size + "\r\n".len()];
        self.stream.read_exact(&mut chunk).await?;
        self.unread.extend_from_slice(&chunk[..size]);
        Ok(())
    }
}

/// A WebSocket. Dropping it ends the connection without a close frame.
pub struct Socket {
    stream: Box<WebSocketStream<TcpStream>>,
    timeout: Duration,
}

impl Socket {
    pub async fn send(&mut self, text: String) -> Result<(), String> {
        within(self.timeout, self.stream.send(Message::text(text))).await
    }

    /// Returns the next message, or the reason that the socket closed. For a close frame, that is its code and reason.
    pub async fn receive(&mut self) -> Result<Value, String> {
        within(self.timeout, async {
            loop {
                match self.stream.next().await.ok_or("the connection has ended")?.map_err(|error| error.to_string())? {
                    Message::Text(text) => return serde_json::from_str(&text).map_err(|error| error.to_string()),
                    Message::Close(Some(frame)) => return Err(format!("{}: {}", frame.code, frame.reason)),
                    _ => {}
                }
            }
        })
        .await
    }

    /// Sends the header of a text frame of the given size, but no payload.
    #[allow(dead_code, reason = "it is for tests/server, which shares this client")]
    pub async fn send_head(&mut self, bytes: u64) {
        let head = [&[0x81, 0x80 | 127][..], &bytes.to_be_bytes(), &[0; 4]].concat();
        self.stream.get_mut().write_all(&head).await.expect("the socket is open");
    }

    /// Ends the session, and waits until the node has answered the close frame.
    pub async fn close(mut self) -> Result<(), String> {
        within(self.timeout, async {
            self.stream.send(Message::Close(None)).await?;
            while self.stream.next().await.transpose()?.is_some_and(|message| !message.is_close()) {}
            Ok::<_, Error>(())
        })
        .await
    }
}

async fn within<T, E: ToString>(timeout: Duration, step: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    tokio::time::timeout(timeout, step)
        .await
        .map_err(|_| "the node does not answer")?
        .map_err(|error| error.to_string())
}
