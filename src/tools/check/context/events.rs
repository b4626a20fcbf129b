//! Says how the events of an entry differ between two instances. The hash chain only shows that something does.

use crate::codec;
use crate::machine::Event;
use crate::tools::check::history::shorten;
use crate::types::Digest;

/// Maximum number of events of an entry that are kept for messages.
const MAX_KEPT_EVENTS: usize = 16;

/// A summary of the events of an entry.
#[derive(Debug)]
pub(super) struct Emitted {
    count: usize,
    digest: Digest,
    /// The first ones, for people.
    first: Vec<String>,
}

impl Emitted {
    pub(super) fn of(events: &[Event]) -> Self {
        let contents: Vec<_> = events.iter().map(|event| (&*event.stream, &event.data)).collect();
        let as_text = |Event { stream, data }: &Event| format!("'{}' into {stream}", shorten(data));
        let first = events.iter().take(MAX_KEPT_EVENTS).map(as_text).collect();
        Self { count: events.len(), digest: Digest::of(&codec::encode(&contents)), first }
    }

    /// How the events of another instance differ from these, if they do.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let difference = match self.first.iter().zip(&other.first).find(|(expected, actual)| expected != actual) {
            _ if self.digest == other.digest => return None,
            Some((expected, actual)) => format!("it emitted {actual}, but {expected}"),
            None if self.count != other.count => {
                format!("the number of its events is {}, but {}", other.count, self.count)
            }
            None => "it emitted other events than".to_owned(),
        };
        Some(format!("{difference} on the first instance"))
    }
}
