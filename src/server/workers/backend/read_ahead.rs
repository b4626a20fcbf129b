//! Reads a snapshot on a separate thread while the component restores the chunks that were already read.

use std::io;
use std::sync::mpsc::sync_channel;
use std::thread;

use bytes::Bytes;

use crate::store::MAX_BLOCK_BYTES;

/// The number of blocks to read ahead.
const MAX_BLOCKS: usize = 16;

/// Snapshots up to this size are not worth a thread.
pub(in crate::server::workers) const MIN_BYTES: u64 = (MAX_BLOCKS * MAX_BLOCK_BYTES) as u64;

/// The next chunk of a snapshot, or `None` at its end.
pub(in crate::server::workers) type Chunk = Result<Option<Bytes>, String>;

/// Calls `next` on another thread until it ends or fails, and returns a function that yields the same results. Dropping
/// that function stops the thread.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(in crate::server::workers) fn read_ahead(
    mut next: impl FnMut() -> Chunk + Send + 'static,
) -> io::Result<impl FnMut() -> Chunk> {
    let (sender, receiver) = sync_channel(MAX_BLOCKS);
    let read = move || {
        loop {
            let chunk = next();
            let is_last = !matches!(chunk, Ok(Some(_)));
            if sender.send(chunk).is_err() || is_last {
                return;
            }
        }
    };
    thread::Builder::new().name("zraft-read".to_owned()).spawn(read)?;
    Ok(move || receiver.recv().unwrap_or_else(|_| Err("the thread that reads it has ended".to_owned())))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn chunks_come_in_order_up_to_the_end_or_an_error() {
        for end in [Ok(None), Err("damaged".to_owned())] {
            let chunks = (0..=u8::MAX).map(|number| Ok(Some(Bytes::from(vec![number]))));
            let expected: Vec<Chunk> = chunks.chain([end]).collect();
            let mut source = expected.clone().into_iter();
            let mut next = read_ahead(move || source.next().unwrap()).unwrap();
            let found: Vec<Chunk> = expected.iter().map(|_| next()).collect();
            assert_eq!(found, expected);
            assert!(next().is_err(), "nothing follows");
        }
    }

    #[test]
    fn the_thread_ends_when_its_consumer_is_dropped() {
        let (alive, ended) = channel::<()>();
        let endless = move || {
            let _alive = &alive;
            Ok(Some(Bytes::new()))
        };
        drop(read_ahead(endless).unwrap());
        assert!(ended.recv().is_err());
    }
}
