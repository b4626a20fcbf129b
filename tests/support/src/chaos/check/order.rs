//! Checks linearizability when the total order is already known from the answers or from the final read. No search is
//! needed: the history is linearizable if every operation is ordered after all operations that returned before its
//! call.

use super::describe;
use crate::chaos::history::Operation;

/// An operation and its position in the total order. Write number `n` has position `2n`, and a read that observes `n`
/// writes has position `2n + 1`.
#[derive(Clone, Copy, Debug)]
pub struct Placed<'a> {
    pub operation: &'a Operation,
    pub place: u64,
    /// `None` if the outcome is unknown: the operation might have taken effect long after its client gave up.
    pub ended_ns: Option<u64>,
}

impl<'a> Placed<'a> {
    /// Places the write with the given number, counting from 1.
    pub fn write(operation: &'a Operation, number: u64) -> Self {
        Self { operation, place: number.saturating_mul(2), ended_ns: Some(operation.ended_ns) }
    }

    /// Places a read that observed `behind` writes.
    pub fn read(operation: &'a Operation, behind: u64) -> Self {
        Self { operation, place: behind.saturating_mul(2).saturating_add(1), ended_ns: Some(operation.ended_ns) }
    }

    /// Marks the outcome as unknown.
    pub fn open(self) -> Self {
        Self { ended_ns: None, ..self }
    }
}

/// Checks that the positions are consistent with real-time order.
pub fn check(placed: &[Placed<'_>]) -> Result<(), String> {
    let mut by_call: Vec<_> = placed.iter().collect();
    by_call.sort_by_key(|placed| placed.operation.called_ns);
    let mut by_end: Vec<_> = placed.iter().filter_map(|placed| Some((placed.ended_ns?, placed))).collect();
    by_end.sort_by_key(|(ended_ns, _)| *ended_ns);
    let mut ended = by_end.into_iter().peekable();
    let mut last: Option<&Placed<'_>> = None;
    for placed in by_call {
        while let Some((_, before)) = ended.next_if(|(ended_ns, _)| *ended_ns < placed.operation.called_ns) {
            if last.is_none_or(|last| last.place < before.place) {
                last = Some(before);
            }
        }
        if let Some(last) = last.filter(|last| last.place > placed.place) {
            return Err(format!(
                "{} comes before an operation that had ended earlier: {}",
                describe(placed.operation),
                describe(last.operation)
            ));
        }
    }
    let mut writes: Vec<_> = placed.iter().filter(|placed| placed.place.is_multiple_of(2)).collect();
    writes.sort_by_key(|placed| placed.place);
    match writes.windows(2).find(|pair| pair[0].place == pair[1].place) {
        Some(pair) => {
            Err(format!("writes share a place: {}, and {}", describe(pair[0].operation), describe(pair[1].operation)))
        }
        None => Ok(()),
    }
}
