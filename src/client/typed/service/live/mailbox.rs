//! Holds the newest answer of a live query, and suppresses duplicates.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::client::ServiceError;
use crate::client::connection::local::SharedJson;
use crate::client::typed::service::Prepared;
use crate::types::Index;

/// Passes answers from the task that follows a live query to the query's reader.
#[derive(Default)]
pub(super) struct Mailbox {
    content: Mutex<Content>,
    filled: Notify,
}

#[derive(Default)]
struct Content {
    /// The newest answer, if it has not been read.
    unread: Option<Answer>,
    /// The answer that was delivered last. Its index is that of the newest equivalent answer.
    delivered: Option<Answer>,
    failure: Option<ServiceError>,
}

/// An answer to a live query.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) index: Index,
    pub(super) reply: Result<Bytes, String>,
    /// The call that it answers.
    pub(super) call: Arc<Prepared>,
    /// `None` if the answer came over QUIC.
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only the HTTP listener reads it"))]
    pub(super) json: Option<SharedJson>,
}

/// The result of [`Mailbox::take`].
#[derive(Debug)]
pub(super) enum Update {
    Answer(Answer),
    Failed(ServiceError),
}

impl Answer {
    /// Whether two answers are equivalent. The calls must match too, because an upgrade can change how the bytes are
    /// decoded.
    fn is_equivalent(&self, other: &Self) -> bool {
        self.reply == other.reply && self.call.data == other.call.data
    }
}

impl Mailbox {
    /// Replaces the previous answer, unless the new one is older.
    pub(super) fn put(&self, answer: Answer) {
        let mut content = self.lock();
        let Content { unread, delivered, .. } = &mut *content;
        if unread.as_ref().or(delivered.as_ref()).is_some_and(|newest| answer.index < newest.index) {
            return;
        }
        match delivered {
            Some(delivered) if delivered.is_equivalent(&answer) => {
                delivered.index = answer.index;
                *unread = None;
            }
            _ => {
                *unread = Some(answer);
                self.filled.notify_one();
            }
        }
    }

    /// Lets the next answer replace the earlier ones even if its index is lower. A duplicate is still suppressed.
    pub(super) fn forget_index(&self) {
        let Content { unread, delivered, .. } = &mut *self.lock();
        *unread = None;
        if let Some(answer) = delivered {
            answer.index = Index::ZERO;
        }
    }

    /// Ends the query, after the last answer has been read.
    pub(super) fn fail(&self, error: ServiceError) {
        self.lock().failure = Some(error);
        self.filled.notify_one();
    }

    /// Takes the unread answer or, failing that, the error.
    pub(super) fn take(&self) -> Option<Update> {
        let mut content = self.lock();
        if let Some(answer) = content.unread.take() {
            content.delivered = Some(answer.clone());
            return Some(Update::Answer(answer));
        }
        content.failure.take().map(Update::Failed)
    }

    /// Waits until there might be an update.
    pub(super) async fn filled(&self) {
        self.filled.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::typed::service::prepared::Arguments;
    use crate::interface::{Function, Interface};

    fn take(mailbox: &Mailbox) -> Option<(u64, Bytes)> {
        match mailbox.take()? {
            Update::Answer(answer) => Some((answer.index.0, answer.reply.unwrap())),
            Update::Failed(error) => panic!("{error}"),
        }
    }

    #[test]
    fn duplicate_and_stale_answers_are_not_delivered() {
        let mut interface = Interface::default();
        interface.functions.insert("free".to_owned(), Function::default());
        let arguments = serde_json::json!([]);
        let call = Arc::new(Prepared::new(interface.into(), "free", &Arguments::of_json(&arguments)).unwrap());
        let mailbox = Mailbox::default();
        let put = |index, reply: &'static str| {
            let reply = Ok(Bytes::from_static(reply.as_bytes()));
            mailbox.put(Answer { index: Index(index), reply, call: Arc::clone(&call), json: None });
        };
        let delivered = |index, reply: &'static str| Some((index, Bytes::from_static(reply.as_bytes())));
        put(5, "a");
        put(6, "b");
        assert_eq!(take(&mailbox), delivered(6, "b"), "the newest one counts");
        put(7, "b");
        put(6, "a");
        assert_eq!(take(&mailbox), None, "another peer says the same, and then one that is behind answers");
        put(8, "c");
        put(9, "b");
        assert_eq!(take(&mailbox), None, "it has changed back to the delivered answer");
        put(9, "d");
        mailbox.fail(ServiceError::InterfaceChanged);
        assert_eq!(take(&mailbox), delivered(9, "d"));
        assert!(matches!(mailbox.take(), Some(Update::Failed(_))));
        assert!(mailbox.take().is_none());
    }
}
