//! A large transfer that can resume after an interruption. The sender offers it with a header frame, the receiver
//! responds with the offset at which to start, the sender sends the data from there, and the receiver replies. Used on
//! [`Protocol::Snapshot`](crate::transport::Protocol::Snapshot) connections.
//!
//! Each frame from the receiver starts with a byte that gives its kind.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quinn::{RecvStream, SendStream};

use super::bulk::{
    BulkError, CHUNK_TIMEOUT, CODE_ANSWERED, CODE_GIVEN_UP, MAX_BULK_HEADER_BYTES, REPLY_TIMEOUT, progress,
};
use super::frame::{FrameError, FrameReader, FrameWriter};
use crate::transport::quic::connection::Connection;
use crate::transport::quic::tuning::upload_window;

/// The kinds of frames that the receiver sends.
const WANTED_FROM: u8 = 0;
const REPLY: u8 = 1;

/// [`Download::next`] returns about this many bytes at a time.
const BATCH_BYTES: usize = 256 << 10;

/// Maximum number of pieces read from the stream in one call. Each is at most a packet.
const MAX_PIECES: usize = 256;

/// QUIC frees the buffer of a write only when all of it is acknowledged, so the send window must hold several.
const WRITES_PER_WINDOW: u64 = 8;

/// The receiver's response to an offer.
#[derive(Debug)]
pub enum UploadResponse {
    /// The receiver wants the bytes.
    Wanted(Upload),
    /// The receiver declines, with this reply.
    Replied(Bytes),
}

/// Offers a transfer, described by a header of at most [`MAX_BULK_HEADER_BYTES`].
///
/// # Errors
/// [`BulkError`].
pub async fn start_upload(connection: &Connection, header: &[u8]) -> Result<UploadResponse, BulkError> {
    let (send, recv) = progress(CHUNK_TIMEOUT, connection.open_bi()).await?.map_err(FrameError::from)?;
    let mut writer = FrameWriter::new(send, MAX_BULK_HEADER_BYTES);
    progress(CHUNK_TIMEOUT, writer.write(header)).await??;
    let mut answers = FrameReader::new(recv, 1 + MAX_BULK_HEADER_BYTES);
    let mut frame = progress(CHUNK_TIMEOUT, answers.next()).await??.ok_or(BulkError::NoReply)?;
    match frame.try_get_u8() {
        Ok(WANTED_FROM) => {
            let from = frame.try_get_u64_le().map_err(|_| violation("an answer to an offer is cut short"))?;
            Ok(UploadResponse::Wanted(Upload {
                from,
                send: writer.into_inner(),
                answers,
                quic: quinn::Connection::clone(connection.quic()),
                written_bytes: 0,
                delivered_bytes: 0,
            }))
        }
        Ok(REPLY) => Ok(UploadResponse::Replied(frame)),
        _ => Err(violation("an answer to an offer is of no known kind")),
    }
}

/// The sending side of an accepted offer.
#[derive(Debug)]
pub struct Upload {
    from: u64,
    send: SendStream,
    answers: FrameReader,
    quic: quinn::Connection,
    written_bytes: u64,
    delivered_bytes: u64,
}

impl Upload {
    /// The first byte that the receiver wants.
    #[must_use]
    pub fn from(&self) -> u64 {
        self.from
    }

    /// Sends some bytes. Returns false once the receiver wants no more; its reply says why.
    ///
    /// # Errors
    /// [`BulkError`].
    pub async fn send(&mut self, mut chunk: Bytes) -> Result<bool, BulkError> {
        while !chunk.is_empty() {
            // QUIC would buffer megabytes, and hide for minutes whether a slow link moves them. With a buffer of a few
            // round trips, writes advance as the receiver acknowledges.
            let window_bytes = upload_window(self.quic.stats().path.cwnd);
            self.quic.set_send_window(window_bytes);
            let piece_bytes = (window_bytes / WRITES_PER_WINDOW).min(chunk.len() as u64);
            let piece = chunk.split_to(piece_bytes as usize);
            match while_sending(&self.quic, self.send.write_chunk(piece)).await?.map_err(FrameError::from) {
                Ok(()) => self.written_bytes += piece_bytes,
                Err(FrameError::Stopped { .. }) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
            self.delivered_bytes = self.delivered_bytes.max(self.written_bytes.saturating_sub(window_bytes));
        }
        Ok(true)
    }

    /// How many of the sent bytes have certainly arrived. Only the reply confirms the last ones.
    #[cfg(feature = "server")]
    pub(crate) fn delivered_bytes(&self) -> u64 {
        self.delivered_bytes
    }

    /// Ends the transfer and returns the receiver's reply.
    ///
    /// # Errors
    /// [`BulkError`].
    pub async fn finish(mut self) -> Result<Bytes, BulkError> {
        // An error means that the receiver has stopped reading.
        drop(self.send.finish());
        let frame = progress(REPLY_TIMEOUT, self.answers.next()).await??;
        let mut reply = frame.ok_or(BulkError::NoReply)?;
        match reply.try_get_u8() {
            Ok(REPLY) => Ok(reply),
            _ => Err(violation("a reply to an offer is of no known kind")),
        }
    }

    /// Aborts the transfer, so that the receiver does not wait.
    pub fn give_up(mut self) {
        // An error means that the stream has already ended.
        drop(self.send.reset(CODE_GIVEN_UP.into()));
    }
}

/// A transfer that another node offers.
#[derive(Debug)]
pub struct IncomingUpload {
    /// The header frame, which is not interpreted here.
    pub header: Bytes,
    early: Bytes,
    stream: RecvStream,
    reply: UploadReply,
}

/// Accepts an offer on a stream that [`Connection::accept_bi`] returned.
///
/// # Errors
/// [`BulkError`].
pub async fn accept_upload((send, recv): (SendStream, RecvStream)) -> Result<IncomingUpload, BulkError> {
    let mut reader = FrameReader::new(recv, MAX_BULK_HEADER_BYTES);
    let frame = progress(CHUNK_TIMEOUT, reader.next()).await??;
    let header = frame.ok_or(FrameError::Truncated)?;
    let (early, stream) = reader.into_parts();
    let reply = UploadReply { writer: FrameWriter::new(send, 1 + MAX_BULK_HEADER_BYTES) };
    Ok(IncomingUpload { header, early, stream, reply })
}

impl IncomingUpload {
    /// Requests the `size` bytes that start at offset `from`.
    ///
    /// # Errors
    /// [`BulkError`].
    pub async fn want(mut self, from: u64, size: u64) -> Result<(Download, UploadReply), BulkError> {
        let mut frame = BytesMut::with_capacity(9);
        frame.put_u8(WANTED_FROM);
        frame.put_u64_le(from);
        progress(CHUNK_TIMEOUT, self.reply.writer.write(&frame)).await??;
        let download = Download { stream: self.stream, early: self.early, size, received: 0 };
        Ok((download, self.reply))
    }

    /// Declines the offer, with a reply of at most [`MAX_BULK_HEADER_BYTES`].
    ///
    /// # Errors
    /// [`BulkError`].
    pub async fn decline(self, reply: &[u8]) -> Result<(), BulkError> {
        self.reply.send(reply).await
    }
}

/// The data of a transfer. Dropping it before the end tells the sender to stop.
#[derive(Debug)]
pub struct Download {
    stream: RecvStream,
    /// Data that arrived together with the header.
    early: Bytes,
    size: u64,
    received: u64,
}

impl Download {
    /// Reads at least 256 KiB, or the rest, in the pieces in which it arrived and without a copy. Returns `None` when
    /// exactly the announced number of bytes was returned.
    ///
    /// # Errors
    /// [`BulkError`] when the sender fails, stalls, or does not send as many bytes as announced.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, BulkError> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while batch_bytes < BATCH_BYTES {
            let before = batch.len();
            let has_ended = !self.read(&mut batch).await?;
            let read_bytes: usize = batch[before..].iter().map(Bytes::len).sum();
            batch_bytes += read_bytes;
            self.received += read_bytes as u64;
            let (expected, received) = (self.size, self.received);
            match received.cmp(&expected) {
                std::cmp::Ordering::Greater => return Err(BulkError::TooLong { expected }),
                std::cmp::Ordering::Less if has_ended => return Err(BulkError::TooShort { expected, received }),
                _ if has_ended => break,
                _ => {}
            }
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// Reads some pieces; false at the end of the stream.
    async fn read(&mut self, batch: &mut Vec<Bytes>) -> Result<bool, BulkError> {
        if !self.early.is_empty() {
            batch.push(std::mem::take(&mut self.early));
            return Ok(true);
        }
        let mut pieces = vec![Bytes::new(); MAX_PIECES];
        let read = progress(CHUNK_TIMEOUT, self.stream.read_chunks(&mut pieces)).await?.map_err(FrameError::from)?;
        batch.extend(pieces.drain(..read.unwrap_or(0)));
        Ok(read.is_some())
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // An error means that the stream has already ended.
        drop(self.stream.stop(CODE_ANSWERED.into()));
    }
}

/// The reply to a transfer. Dropping it tells the sender that there is none.
#[derive(Debug)]
pub struct UploadReply {
    writer: FrameWriter,
}

impl UploadReply {
    /// Sends the reply, at most [`MAX_BULK_HEADER_BYTES`].
    ///
    /// # Errors
    /// [`BulkError`].
    pub async fn send(mut self, reply: &[u8]) -> Result<(), BulkError> {
        let frame = [&[REPLY], reply].concat();
        progress(CHUNK_TIMEOUT, self.writer.write(&frame)).await??;
        self.writer.finish();
        Ok(())
    }
}

/// Waits for a write as long as the connection sends data. After the window has shrunk, its excess must drain first.
async fn while_sending<T>(quic: &quinn::Connection, write: impl Future<Output = T>) -> Result<T, BulkError> {
    let mut write = std::pin::pin!(write);
    loop {
        let sent_frames = quic.stats().frame_tx.stream;
        let result = progress(CHUNK_TIMEOUT, write.as_mut()).await;
        if result.is_ok() || quic.stats().frame_tx.stream == sent_frames {
            return result;
        }
    }
}

fn violation(reason: &str) -> BulkError {
    FrameError::Violation { reason: reason.to_owned() }.into()
}
