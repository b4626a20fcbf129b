//! Multiplexes many numbered sequences of frames on one stream, because a stream per sequence would cost more than most
//! frames. A long frame is split into fragments that are interleaved with other frames, so it does not block them.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf as _, Bytes, BytesMut};

use super::budget::{Charge, MemoryBudget};
use super::frame::{FrameError, FrameReader, FrameWriter};

/// The size of a fragment. Shorter frames are sent whole.
const FRAGMENT_BYTES: usize = 16 << 10;
/// The header: a little-endian u64 with the number. Its lowest bit says whether more fragments of the frame follow.
const HEADER_BYTES: usize = 8;
/// The overhead of an incomplete frame, beyond its bytes.
const PART_OVERHEAD_BYTES: usize = 128;
/// The number of the frames that ask for [receipts](MultiplexedWriter::with_receipts). No sequence ever reaches it.
const RECEIPT_NUMBER: u64 = u64::MAX >> 1;

/// Writes numbered frames.
#[derive(Debug)]
pub struct MultiplexedWriter {
    frames: FrameWriter,
    max_bytes: usize,
    /// The long frames that are being sent, in the order of their turns.
    long: VecDeque<LongFrames>,
    long_bytes: usize,
    asks_for_receipts: bool,
}

/// The waiting frames of one number, the first of which is long.
#[derive(Debug)]
struct LongFrames {
    number: u64,
    parts: VecDeque<Part>,
}

#[derive(Debug)]
struct Part {
    bytes: Bytes,
    /// The next part belongs to the same frame.
    has_more: bool,
}

impl MultiplexedWriter {
    /// Writes numbered frames of at most `max_bytes`, after the frames that `writer` has written. Numbers must be below
    /// 2^63.
    #[must_use]
    pub fn over(writer: FrameWriter, max_bytes: usize) -> Self {
        Self {
            frames: writer.limited_to(HEADER_BYTES + FRAGMENT_BYTES),
            max_bytes,
            long: VecDeque::new(),
            long_bytes: 0,
            asks_for_receipts: false,
        }
    }

    /// Puts an empty frame between the fragments of long frames. A node answers each at once, which shows the sender
    /// that a long frame is still arriving. QUIC knows that too, but quinn does not report it.
    pub(crate) fn with_receipts(self) -> Self {
        Self { asks_for_receipts: true, ..self }
    }

    /// Queues a frame for [`MultiplexedWriter::flush`]. A short frame is copied.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn queue(&mut self, number: u64, frame: &Bytes) -> Result<(), FrameError> {
        if self.goes_whole(number, frame.len()) {
            return self.queue_whole(number, frame);
        }
        self.queue_long(number, [frame.clone(), Bytes::new()])
    }

    /// Like [`MultiplexedWriter::queue`], but always copies the frame.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn queue_copy(&mut self, number: u64, frame: &[u8]) -> Result<(), FrameError> {
        if self.goes_whole(number, frame.len()) {
            return self.queue_whole(number, frame);
        }
        self.queue_long(number, [Bytes::copy_from_slice(frame), Bytes::new()])
    }

    /// Like [`MultiplexedWriter::queue`], for a frame that consists of two parts.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`].
    pub fn queue_parts(&mut self, number: u64, parts: [Bytes; 2]) -> Result<(), FrameError> {
        if self.goes_whole(number, parts[0].len() + parts[1].len()) {
            return self.queue_whole(number, &parts.concat());
        }
        self.queue_long(number, parts)
    }

    /// The number of queued bytes.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.frames.queued_bytes() + self.long_bytes
    }

    /// Whether everything that was queued has been written.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.frames.is_flushed() && self.long.is_empty()
    }

    /// Writes the queued frames. Waits while the receiver's window is full. Cancel safe: if it is dropped while
    /// waiting, the next call continues.
    ///
    /// # Errors
    /// [`FrameError`]. The stream cannot be used afterwards.
    pub async fn flush(&mut self) -> Result<(), FrameError> {
        loop {
            self.frames.flush().await?;
            if !self.take_turn()? {
                return Ok(());
            }
        }
    }

    /// Finishes the stream: no more frames follow. Written data is still delivered.
    pub fn finish(&mut self) {
        self.frames.finish();
    }

    /// Whether a frame can be sent in one piece: it is short, and no frame of the same number is waiting.
    fn goes_whole(&self, number: u64, size: usize) -> bool {
        size <= FRAGMENT_BYTES && (self.long.is_empty() || self.long.iter().all(|long| long.number != number))
    }

    fn queue_whole(&mut self, number: u64, frame: &[u8]) -> Result<(), FrameError> {
        self.frames.queue_joined([&(number << 1).to_le_bytes(), frame])
    }

    fn queue_long(&mut self, number: u64, [front, back]: [Bytes; 2]) -> Result<(), FrameError> {
        let size = front.len() + back.len();
        if size > self.max_bytes {
            return Err(FrameError::TooLarge { size, max: self.max_bytes });
        }
        let place = self.long.iter().position(|long| long.number == number).unwrap_or_else(|| {
            self.long.push_back(LongFrames { number, parts: VecDeque::new() });
            self.long.len() - 1
        });
        let has_back = !back.is_empty();
        let parts = [Part { bytes: front, has_more: has_back }, Part { bytes: back, has_more: false }];
        self.long[place].parts.extend(parts.into_iter().take(1 + usize::from(has_back)));
        self.long_bytes += size;
        Ok(())
    }

    /// Queues the next fragment of the next long frame; false if there is none.
    fn take_turn(&mut self) -> Result<bool, FrameError> {
        let Some(LongFrames { number, mut parts }) = self.long.pop_front() else { return Ok(false) };
        let Some(Part { bytes, has_more }) = parts.front_mut() else { return Ok(true) };
        let fragment = bytes.split_to(bytes.len().min(FRAGMENT_BYTES));
        let has_more = *has_more || !bytes.is_empty();
        if bytes.is_empty() {
            parts.pop_front();
        }
        self.long_bytes -= fragment.len();
        let header = number << 1 | u64::from(has_more);
        self.frames.queue_in_two(&header.to_le_bytes(), &fragment)?;
        if has_more && self.asks_for_receipts {
            self.queue_whole(RECEIPT_NUMBER, &[])?;
        }
        if !parts.is_empty() {
            self.long.push_back(LongFrames { number, parts });
        }
        Ok(true)
    }
}

/// Reads numbered frames.
#[derive(Debug)]
pub struct MultiplexedReader {
    frames: FrameReader,
    max_bytes: usize,
    /// Incomplete frames, by their numbers.
    incomplete: BTreeMap<u64, BytesMut>,
    charge: Option<Charge>,
}

impl MultiplexedReader {
    /// Reads numbered frames of at most `max_bytes`, after the frames that `reader` has read. Received bytes are not
    /// charged to a budget.
    #[must_use]
    pub fn over(reader: FrameReader, max_bytes: usize) -> Self {
        let frames = reader.limited_to(HEADER_BYTES + FRAGMENT_BYTES);
        Self { frames, max_bytes, incomplete: BTreeMap::new(), charge: None }
    }

    /// Charges incomplete frames to a budget. Reading fails when it is exhausted.
    #[must_use]
    pub fn charged_to(self, budget: &MemoryBudget) -> Self {
        Self { charge: Some(budget.charge()), ..self }
    }

    /// Reads the next complete frame and its number. Returns `None` when the sender has finished the stream. Cancel
    /// safe.
    ///
    /// # Errors
    /// [`FrameError`]. The stream cannot be used afterwards.
    pub async fn next(&mut self) -> Result<Option<(u64, Bytes)>, FrameError> {
        loop {
            let Some(frame) = self.frames.next().await? else {
                return if self.incomplete.is_empty() { Ok(None) } else { Err(FrameError::Truncated) };
            };
            if let Some(whole) = self.take(frame)? {
                return Ok(Some(whole));
            }
        }
    }

    /// Like [`next`](Self::next), but also returns after a fragment, with `None`. The stream's end is an error.
    pub(crate) async fn next_fragment(&mut self) -> Result<Option<(u64, Bytes)>, FrameError> {
        match self.frames.next().await? {
            Some(fragment) => self.take(fragment),
            None if self.incomplete.is_empty() => Err(FrameError::Finished),
            None => Err(FrameError::Truncated),
        }
    }

    /// Returns the next complete frame, if it was received together with the last one. Does not wait.
    ///
    /// # Errors
    /// The same errors as [`MultiplexedReader::next`].
    pub fn arrived(&mut self) -> Result<Option<(u64, Bytes)>, FrameError> {
        while let Some(frame) = self.frames.arrived()? {
            if let Some(whole) = self.take(frame)? {
                return Ok(Some(whole));
            }
        }
        Ok(None)
    }

    /// Whether the bytes so far end within a frame, so that the sender has more on the way.
    #[cfg(feature = "server")]
    pub(crate) fn is_within_frame(&self) -> bool {
        !self.incomplete.is_empty() || self.frames.has_buffered()
    }

    /// Adds a frame of the stream, which may be a fragment. Returns the numbered frame if it is complete.
    fn take(&mut self, mut frame: Bytes) -> Result<Option<(u64, Bytes)>, FrameError> {
        let header = frame.try_get_u64_le().map_err(|_| {
            let reason = "a frame without a number".to_owned();
            FrameError::Violation { reason }
        })?;
        let (number, has_more) = (header >> 1, header & 1 == 1);
        if !has_more && !self.incomplete.contains_key(&number) {
            return Ok(Some((number, frame)));
        }
        let incomplete = self.incomplete.entry(number).or_default();
        let size = incomplete.len() + frame.len();
        if size > self.max_bytes {
            return Err(FrameError::TooLarge { size, max: self.max_bytes });
        }
        let overhead = if incomplete.is_empty() { PART_OVERHEAD_BYTES } else { 0 };
        if self.charge.as_mut().is_some_and(|charge| !charge.add(frame.len() + overhead)) {
            return Err(FrameError::OverBudget);
        }
        incomplete.extend_from_slice(&frame);
        if has_more {
            return Ok(None);
        }
        let whole = self.incomplete.remove(&number).unwrap_or_default();
        if let Some(charge) = &mut self.charge {
            charge.give_back(PART_OVERHEAD_BYTES + whole.len());
        }
        Ok(Some((number, whole.freeze())))
    }
}
