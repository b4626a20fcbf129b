//! Frames on a stream: a length (u32, little-endian), then that many bytes. The length is checked before memory is
//! allocated.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quinn::{ReadError, RecvStream, SendStream, WriteError};
use tokio::time::{Instant, timeout_at};

use super::budget::{Charge, MemoryBudget};
use crate::transport::error::ConnectionLost;

/// How long the sender may pause within a frame.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of chunks read from the stream in one call. Each is at most a packet.
const MAX_CHUNKS_PER_READ: usize = 32;

/// Smaller frames are copied into a shared buffer. Larger ones are sent without a copy.
const COALESCE_BELOW_BYTES: usize = 8 << 10;

const HEADER_BYTES: usize = 4;

/// Why a frame could not be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A frame exceeds the size limit. This is the sender's error. If this side is the sender, nothing was written.
    #[error("a frame has {size} bytes, but at most {max} are allowed")]
    TooLarge {
        /// The announced size in bytes.
        size: usize,
        /// The bound in bytes.
        max: usize,
    },
    /// The sender finished the stream in the middle of a frame.
    #[error("the sender finished the stream in the middle of a frame")]
    Truncated,
    /// The sender finished a stream that must stay open.
    #[error("the sender finished a stream that must stay open")]
    Finished,
    /// The sender reset the stream.
    #[error("the sender reset the stream (code {code})")]
    Reset {
        /// The application's code for the reason.
        code: u64,
    },
    /// The receiver stopped the stream: it does not want more data.
    #[error("the receiver stopped the stream (code {code})")]
    Stopped {
        /// The application's code for the reason.
        code: u64,
    },
    /// The sender began a frame, and then paused for too long.
    #[error("the sender began a frame, and then sent nothing for {after:?}")]
    Stalled {
        /// The timeout.
        after: Duration,
    },
    /// The sender sent data that the protocol does not allow at this point.
    #[error("the sender broke the protocol: {reason}")]
    Violation {
        /// The violation.
        reason: String,
    },
    /// The connection was lost.
    #[error(transparent)]
    Lost(#[from] ConnectionLost),
    /// The sender has exceeded its memory budget on this side.
    #[error("the sender has exceeded the memory that this side grants it")]
    OverBudget,
    /// This side used the stream after ending it.
    #[error("the stream was already ended by this side")]
    Ended,
}

impl From<ReadError> for FrameError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => Self::Reset { code: code.into_inner() },
            ReadError::ConnectionLost(error) => Self::Lost(error.into()),
            ReadError::ClosedStream | ReadError::IllegalOrderedRead | ReadError::ZeroRttRejected => Self::Ended,
        }
    }
}

impl From<WriteError> for FrameError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => Self::Stopped { code: code.into_inner() },
            WriteError::ConnectionLost(error) => Self::Lost(error.into()),
            WriteError::ClosedStream | WriteError::ZeroRttRejected => Self::Ended,
        }
    }
}

/// Reads frames. Buffers at most one frame and the data that arrived with it.
#[derive(Debug)]
pub struct FrameReader {
    stream: RecvStream,
    max_bytes: usize,
    buffer: BytesMut,
    /// Empty between reads. Most reads find one chunk or none, and should not create and drop all of these.
    chunks: Box<[Bytes; MAX_CHUNKS_PER_READ]>,
    /// Since when the reader has waited for more bytes of an incomplete frame.
    waiting_since: Option<Instant>,
    charge: Option<Charge>,
}

impl FrameReader {
    /// Reads frames of at most `max_bytes` from `stream`. The length field is not counted.
    #[must_use]
    pub fn new(stream: RecvStream, max_bytes: usize) -> Self {
        let chunks = Box::new([const { Bytes::new() }; MAX_CHUNKS_PER_READ]);
        Self { stream, max_bytes, buffer: BytesMut::new(), chunks, waiting_since: None, charge: None }
    }

    /// Charges received bytes to a budget, until [`FrameReader::dealt_with`] is called or the reader is dropped.
    /// Reading fails when the budget is exhausted.
    #[must_use]
    pub fn charged_to(self, budget: &MemoryBudget) -> Self {
        Self { charge: Some(budget.charge()), ..self }
    }

    /// Lowers the size limit, and stops charging received bytes to a budget: the caller must bound the number of such
    /// readers.
    #[must_use]
    pub fn limited_to(self, max_bytes: usize) -> Self {
        Self { max_bytes, charge: None, ..self }
    }

    /// Releases the charge for the frames so far. Call it when they are no longer in memory.
    pub fn dealt_with(&mut self) {
        if self.buffer.is_empty() {
            // The buffer may keep a large allocation alive.
            self.buffer = BytesMut::new();
        }
        if let Some(charge) = &mut self.charge {
            charge.clear();
        }
    }

    /// Reads the next frame. Returns `None` when the sender has finished the stream after a complete frame. Waits
    /// without limit for a frame to begin, but not for it to continue. Cancel safe: no data is lost if it is
    /// dropped while waiting.
    ///
    /// # Errors
    /// [`FrameError`]. The stream cannot be used afterwards.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            if !self.fill().await? {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Truncated) };
            }
        }
    }

    /// Returns the next frame, if it was received together with the last one. Does not wait.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`]. The stream cannot be used afterwards.
    pub fn arrived(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.take()
    }

    /// When the last bytes of an incomplete frame were read, if [`next`](Self::next) has waited for more since.
    pub(crate) fn progress_at(&self) -> Option<Instant> {
        self.waiting_since
    }

    /// Whether bytes were received after the last frame that was returned.
    #[cfg(feature = "server")]
    pub(super) fn has_buffered(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Returns the next frame, if the buffer holds all of it.
    fn take(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let size = u32::from_le_bytes(*header) as usize;
        if size > self.max_bytes {
            return Err(FrameError::TooLarge { size, max: self.max_bytes });
        }
        if self.buffer.len() - HEADER_BYTES < size {
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        Ok(Some(self.buffer.split_to(size).freeze()))
    }

    /// Waits for bytes; false at the end of the stream. Memory is allocated only for received bytes, never for
    /// announced ones.
    async fn fill(&mut self) -> Result<bool, FrameError> {
        let chunks = self.chunks.as_mut_slice();
        let count = if self.buffer.is_empty() {
            self.stream.read_chunks(chunks).await?
        } else {
            let deadline = *self.waiting_since.get_or_insert_with(Instant::now) + FRAME_TIMEOUT;
            let read = timeout_at(deadline, self.stream.read_chunks(chunks)).await;
            read.map_err(|_| FrameError::Stalled { after: FRAME_TIMEOUT })??
        };
        self.waiting_since = None;

        let Some(count) = count else { return Ok(false) };
        let bytes = chunks[..count].iter().map(Bytes::len).sum();
        if self.charge.as_mut().is_some_and(|charge| !charge.add(bytes)) {
            chunks.fill(Bytes::new());
            return Err(FrameError::OverBudget);
        }
        self.buffer.reserve(bytes);
        for chunk in &mut chunks[..count] {
            self.buffer.put_slice(&std::mem::take(chunk));
        }
        Ok(true)
    }

    /// Switches to raw bytes: returns the bytes received after the last frame, and the stream.
    #[must_use]
    pub fn into_parts(self) -> (Bytes, RecvStream) {
        (self.buffer.freeze(), self.stream)
    }

    /// Tells the sender to stop, with an application code for the reason.
    pub fn stop(&mut self, code: u32) {
        // An error means that the stream has already ended.
        drop(self.stream.stop(code.into()));
    }
}

/// Writes frames.
#[derive(Debug)]
pub struct FrameWriter {
    stream: SendStream,
    max_bytes: usize,
    /// Queued data: large frames, with the small frames before each in one buffer. Small frames after the last large
    /// one are in `queued_small`.
    queued: Vec<Bytes>,
    queued_small: BytesMut,
}

impl FrameWriter {
    /// Writes frames of at most `max_bytes` to `stream`, which must be the reader's limit. The length field is not
    /// counted.
    #[must_use]
    pub fn new(stream: SendStream, max_bytes: usize) -> Self {
        Self { stream, max_bytes: max_bytes.min(u32::MAX as usize), queued: Vec::new(), queued_small: BytesMut::new() }
    }

    /// Lowers the size limit.
    #[must_use]
    pub fn limited_to(self, max_bytes: usize) -> Self {
        Self { max_bytes, ..self }
    }

    /// Writes one frame. Waits while the receiver's window is full. Not cancel safe: if it is dropped while waiting, a
    /// partial frame may have been sent.
    ///
    /// # Errors
    /// [`FrameError`].
    pub async fn write(&mut self, frame: &[u8]) -> Result<(), FrameError> {
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + frame.len());
        self.put_header(frame.len(), &mut bytes)?;
        bytes.put_slice(frame);
        Ok(self.stream.write_chunk(bytes.freeze()).await?)
    }

    /// Like [`FrameWriter::write`], for a frame that consists of two parts. The second part is not copied if it is
    /// large.
    ///
    /// # Errors
    /// [`FrameError`].
    pub async fn write_parts(&mut self, [front, back]: [Bytes; 2]) -> Result<(), FrameError> {
        let is_copied = back.len() < COALESCE_BELOW_BYTES;
        let copied = if is_copied { back.len() } else { 0 };
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + front.len() + copied);
        self.put_header(front.len() + back.len(), &mut bytes)?;
        bytes.put_slice(&front);
        if is_copied {
            bytes.put_slice(&back);
            return Ok(self.stream.write_chunk(bytes.freeze()).await?);
        }
        Ok(self.stream.write_all_chunks(&mut [bytes.freeze(), back]).await?)
    }

    /// Like [`FrameWriter::write`], for several frames. This costs little more than writing one.
    ///
    /// # Errors
    /// [`FrameError`].
    pub async fn write_all(&mut self, frames: &[Bytes]) -> Result<(), FrameError> {
        frames.iter().try_for_each(|frame| self.queue(frame))?;
        self.flush().await
    }

    /// Queues a frame for [`FrameWriter::flush`]. Call the other write methods only when the queue is flushed.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn queue(&mut self, frame: &Bytes) -> Result<(), FrameError> {
        self.queue_in_two(&[], frame)
    }

    /// Like [`FrameWriter::queue`], for a frame that consists of two parts. Both parts are copied.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn queue_joined(&mut self, parts: [&[u8]; 2]) -> Result<(), FrameError> {
        self.queue_header(parts[0].len() + parts[1].len())?;
        parts.iter().for_each(|part| self.queued_small.put_slice(part));
        Ok(())
    }

    /// Like [`FrameWriter::queue`], for a frame that consists of two parts. The second part is not copied if it is
    /// large.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn queue_in_two(&mut self, front: &[u8], back: &Bytes) -> Result<(), FrameError> {
        if back.len() < COALESCE_BELOW_BYTES {
            return self.queue_joined([front, back]);
        }
        self.queue_header(front.len() + back.len())?;
        self.queued_small.put_slice(front);
        self.queued.extend([self.queued_small.split().freeze(), back.clone()]);
        Ok(())
    }

    /// The number of queued bytes.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.queued.iter().map(Bytes::len).sum::<usize>() + self.queued_small.len()
    }

    fn queue_header(&mut self, size: usize) -> Result<(), FrameError> {
        let mut small = std::mem::take(&mut self.queued_small);
        let queued = self.put_header(size, &mut small);
        self.queued_small = small;
        queued
    }

    /// Whether everything that was queued has been written.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.queued.is_empty() && self.queued_small.is_empty()
    }

    /// Writes the queued frames. Waits while the receiver's window is full. Cancel safe: if it is dropped while
    /// waiting, the next call continues.
    ///
    /// # Errors
    /// [`FrameError`]. The stream cannot be used afterwards.
    pub async fn flush(&mut self) -> Result<(), FrameError> {
        if !self.queued_small.is_empty() {
            self.queued.push(self.queued_small.split().freeze());
        }
        while !self.queued.is_empty() {
            // `write_chunks` also removes the written part of a chunk that it did not finish.
            let written = self.stream.write_chunks(&mut self.queued).await?;
            self.queued.drain(..written.chunks);
        }
        Ok(())
    }

    /// Finishes the stream: no more frames follow. Written data is still delivered.
    pub fn finish(&mut self) {
        // An error means that the receiver has already stopped the stream.
        drop(self.stream.finish());
    }

    /// Waits until the receiver stops the stream or cannot be reached.
    pub async fn abandoned(&self) {
        // Both cases mean that nothing more is received.
        drop(self.stream.stopped().await);
    }

    /// Resets the stream, with an application code for the reason. Data that the receiver has not read is dropped.
    pub fn reset(&mut self, code: u32) {
        // An error means that the stream has already ended.
        drop(self.stream.reset(code.into()));
    }

    /// Switches to raw bytes.
    #[must_use]
    pub fn into_inner(self) -> SendStream {
        self.stream
    }

    fn put_header(&self, size: usize, buffer: &mut BytesMut) -> Result<(), FrameError> {
        let too_large = FrameError::TooLarge { size, max: self.max_bytes };
        let header = u32::try_from(size).ok().filter(|_| size <= self.max_bytes).ok_or(too_large)?;
        buffer.put_u32_le(header);
        Ok(())
    }
}
