//! The latest pages of a stream, which all consumers that are up to date share.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::shared_page::SharedPage;
use crate::machine::StreamAccess;
use crate::protocol::{Cursor, Page, Record, Start};
use crate::types::Index;

/// Older pages are dropped beyond this size.
const MAX_TAIL_BYTES: usize = 2 << 20;

/// Bounds the pages that were put together for one consumer, and are kept for others at the same cursor. Each is kept
/// with its encoding, which doubles its size.
const MAX_SERVED_BYTES: usize = 1 << 20;
const MAX_SERVED_PAGES: usize = 32;

/// The memory of a page, besides its records and its format.
const PAGE_OVERHEAD_BYTES: usize = 128;

/// The least time between two reads. Each poll that the first has woken adds [`PAUSE_PER_POLL`], so that many clients get
/// larger pages instead of taking the node's time from the writes.
const MIN_PAUSE: Duration = Duration::from_millis(1);
const PAUSE_PER_POLL: Duration = Duration::from_micros(20);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Consumers learn at most this often that the log has grown without events for them.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A tail ends if nobody has polled for about this long. Until then, a follower does not batch its work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Consecutive pages.
#[derive(Default)]
pub(super) struct Tail {
    /// `None` until the first read.
    range: Option<Range>,
    /// Only those that have events.
    pages: VecDeque<Page>,
    size_bytes: usize,
    /// Newest first.
    served: Mutex<VecDeque<SharedPage>>,
    is_used: AtomicBool,
}

/// What a tail covers.
struct Range {
    access: StreamAccess,
    after: Cursor,
    through: Index,
}

impl Tail {
    /// Adds the next page. Returns whether waiting consumers must look at once.
    fn push(&mut self, access: StreamAccess, page: Page) -> bool {
        let is_news = !page.records.is_empty() || self.range.as_ref().is_none_or(|range| range.access != access);
        let mut after = self.range.as_ref().map_or(page.after, |range| range.after);
        let through = page.through;
        if !page.records.is_empty() {
            self.size_bytes += size_bytes(&page);
            self.pages.push_back(page);
        }

        while self.size_bytes > MAX_TAIL_BYTES
            && self.pages.len() > 1
            && let Some(oldest) = self.pages.pop_front()
        {
            self.size_bytes -= size_bytes(&oldest);
            after = after.at(oldest.through);
        }
        self.range = Some(Range { access, after, through });
        is_news
    }

    /// The page after a cursor. `None` if the tail does not reach back to it.
    fn page_after(&self, range: &Range, cursor: Cursor) -> Option<SharedPage> {
        if cursor.timeline != range.after.timeline || cursor.index < range.after.index {
            return None;
        }
        let Some(last) = self.pages.back().filter(|last| last.through > cursor.index) else {
            return Some(self.assemble(range, cursor).into());
        };

        // A consumer that has fallen behind would never catch up through the small pages of others.
        let is_complete = |page: &Page| page.through >= last.through || page.records.len() >= Page::FULL_BYTES;
        let mut served = self.served.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(page) = served.iter().find(|page| page.after == cursor && is_complete(page)) {
            return Some(page.clone());
        }

        let page = SharedPage::from(self.assemble(range, cursor));
        let mut total_bytes = 0;
        served.push_front(page.clone());
        served.truncate(MAX_SERVED_PAGES);
        served.retain(|page| {
            total_bytes += size_bytes(page);
            total_bytes <= MAX_SERVED_BYTES && is_complete(page)
        });
        Some(page)
    }

    /// Joins the records after a cursor, up to a full page or another format.
    fn assemble(&self, range: &Range, cursor: Cursor) -> Page {
        let mut later = self.pages.range(self.pages.partition_point(|page| page.through <= cursor.index)..).peekable();
        let (format_id, format) = later.peek().map_or((0, Bytes::new()), |page| (page.format_id, page.format.clone()));

        let (mut parts, mut size_bytes, mut through) = (Vec::new(), 0, cursor.index);
        while let Some(page) = later.next_if(|page| page.format_id == format_id && size_bytes < Page::FULL_BYTES) {
            let mut records = page.records.clone();
            while let Some((_, record_bytes)) = Record::peek(&records).filter(|(index, _)| *index <= cursor.index) {
                records = records.slice(record_bytes..);
            }
            (size_bytes, through) = (size_bytes + records.len(), page.through);
            parts.push(records);
        }

        let through = if later.peek().is_none() { through.max(range.through) } else { through };
        let records = if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() };
        Page { after: cursor, through, format_id, format, records }
    }
}

/// Waits for events after a cursor, or for progress. Returns `None` if the consumer must read from the machine.
pub(super) async fn wait(
    mut tail: watch::Receiver<Tail>,
    cursor: Cursor,
    max_wait: Duration,
) -> Option<(StreamAccess, SharedPage)> {
    let deadline = Instant::now() + max_wait;
    let (mut was_woken, mut is_over) = (false, false);
    loop {
        {
            let tail = tail.borrow_and_update();
            tail.is_used.store(true, Ordering::Relaxed);
            if let Some(range) = &tail.range {
                let page = tail.page_after(range, cursor)?;
                let has_progress = page.through > cursor.index && (was_woken || page.through < range.through);
                if !page.records.is_empty() || has_progress || is_over {
                    return Some((range.access.clone(), page));
                }
            } else if is_over {
                return None;
            }
        }
        match timeout_at(deadline, tail.changed()).await {
            Ok(changed) => was_woken = changed.ok().map(|()| true)?,
            Err(_) => is_over = true,
        }
    }
}

/// Fills a tail, until it is unused, the feed ends, or `read` returns no page. Its consumers then learn the reason from the
/// machine.
pub(super) async fn follow<F: Future<Output = Option<(StreamAccess, Page)>>>(
    mut visible: watch::Receiver<Index>,
    read: impl Fn(Start) -> F,
    tail: watch::Sender<Tail>,
) {
    let (mut start, mut announced) = (Start::Now, (Instant::now(), Index::ZERO));
    let mut checked_at = Instant::now();
    loop {
        let began = Instant::now();
        let Some((access, page)) = read(start).await else { return };
        let (through, is_full) = (page.through, page.records.len() >= Page::FULL_BYTES);
        start = Start::After(page.after.at(through));

        let mut pause = MIN_PAUSE;
        let polls = waiting_polls(&tail);
        let is_progress_due = announced.0.elapsed() >= PROGRESS_INTERVAL;
        if tail.send_if_modified(|tail| tail.push(access, page) || is_progress_due) {
            announced = (Instant::now(), through);
            pause += PAUSE_PER_POLL.saturating_mul(polls);
        }
        if !is_full {
            sleep_until(began + pause.min(MAX_PAUSE)).await;
        }

        loop {
            if checked_at.elapsed() >= IDLE_TIMEOUT {
                // A poll that waits now also counts for the next check, which might fall between it and its successor.
                let is_awaited = waiting_polls(&tail) > 0;
                let was_used = tail.borrow().is_used.swap(is_awaited, Ordering::Relaxed);
                if !is_awaited && !was_used {
                    return;
                }
                checked_at = Instant::now();
            }
            let max_wait = if announced.1 < through { PROGRESS_INTERVAL } else { IDLE_TIMEOUT };
            match timeout(max_wait, visible.wait_for(|visible| *visible > through)).await.map(|grown| grown.is_ok()) {
                Ok(true) => break,
                Ok(false) => return,
                Err(_) if announced.1 < through => {
                    tail.send_modify(|_| ());
                    announced = (Instant::now(), through);
                }
                Err(_) => {}
            }
        }
    }
}

fn waiting_polls(tail: &watch::Sender<Tail>) -> u32 {
    // The feed has one receiver.
    u32::try_from(tail.receiver_count().saturating_sub(1)).unwrap_or(u32::MAX)
}

fn size_bytes(page: &Page) -> usize {
    PAGE_OVERHEAD_BYTES + page.records.len() + page.format.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::protocol::StreamRefusal;

    const FORMAT_ID: u64 = 7;

    fn cursor(index: u64) -> Cursor {
        Cursor { timeline: 1, index: Index(index) }
    }

    /// Adds the next entry, with one event of this size.
    fn push(tail: &mut Tail, event_bytes: usize) {
        let after = tail.range.as_ref().map_or(0, |range| range.through.0);
        let (through, mut records) = (Index(after + 1), Vec::new());
        Record::write(&mut records, through, 0, [Bytes::from(vec![0; event_bytes])].iter());
        let (format, records) = (Bytes::from_static(b"format"), records.into());
        tail.push(
            StreamAccess::of_anybody(),
            Page { after: cursor(after), through, format_id: FORMAT_ID, format, records },
        );
    }

    fn page_after(tail: &Tail, index: u64) -> SharedPage {
        tail.page_after(tail.range.as_ref().unwrap(), cursor(index)).unwrap()
    }

    #[test]
    fn consumers_at_one_cursor_share_an_answer_until_it_is_outdated() {
        let mut tail = Tail::default();
        (0..3).for_each(|_| push(&mut tail, 10));
        let [first, second] = [(); 2].map(|()| page_after(&tail, 1).answer(FORMAT_ID));
        assert_eq!(first.as_ptr(), second.as_ptr());

        let decode = |answer: Bytes| codec::decode::<Result<Page, StreamRefusal>>(&answer).unwrap().unwrap();
        assert_eq!([decode(first).format, decode(page_after(&tail, 1).answer(0)).format], ["", "format"]);

        push(&mut tail, 10);
        assert_eq!(page_after(&tail, 1).through, Index(4));
        assert_eq!(Record::peek(&page_after(&tail, 2).records).unwrap().0, Index(3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_tail_outlasts_a_long_poll_and_ends_soon_after_the_last_one() {
        let (_make_visible, visible) = watch::channel(Index(1));
        let (sender, tail) = watch::channel(Tail::default());
        let read = |_| async {
            let page =
                Page { after: cursor(1), through: Index(1), format_id: 0, format: Bytes::new(), records: Bytes::new() };
            Some((StreamAccess::of_anybody(), page))
        };
        let following = tokio::spawn(follow(visible, read, sender));

        assert!(wait(tail.clone(), cursor(1), Duration::from_secs(25)).await.is_some());
        timeout(Duration::from_secs(5), following).await.unwrap().unwrap();
    }

    #[test]
    fn the_shared_pages_are_bounded() {
        for event_bytes in [1, 10 << 10] {
            let mut tail = Tail::default();
            (0..100).for_each(|_| push(&mut tail, event_bytes));
            (0..100).rev().for_each(|index| drop(page_after(&tail, index)));
            let served = tail.served.into_inner().unwrap();
            assert!((1..=MAX_SERVED_PAGES).contains(&served.len()));
            assert!(served.iter().map(|page| size_bytes(page)).sum::<usize>() <= MAX_SERVED_BYTES);
        }
    }
}
