//! Checks the live queries of a service: each update is correct as of the log index that it names, indexes never
//! decrease, and the final change is delivered.

use std::collections::BTreeMap;

use super::seats::Sales;
use super::{describe, seconds};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended, Seats};

/// Once all faults are over, a change must be delivered within this time.
pub const TOLD_WITHIN_NS: u64 = 15_000_000_000;

/// All updates that one live query has delivered.
struct Followed<'a> {
    event: u32,
    seats: Seats,
    told: Vec<(&'a Operation, u64, u64)>,
    ended_ns: Option<u64>,
}

pub fn check(sales: &Sales, operations: &[&Operation]) -> Result<(), String> {
    let mut queries = BTreeMap::<u64, Followed<'_>>::new();
    for operation in operations {
        match (operation.call, &operation.outcome) {
            (Call::Told { live, event, seats }, outcome) => {
                let query =
                    queries.entry(live).or_insert_with(|| Followed { event, seats, told: Vec::new(), ended_ns: None });
                if let Ended::Ok(Answer::Seen { index, count }) = outcome {
                    query.told.push((operation, *index, *count));
                }
            }
            (Call::EndLive { live }, _) => {
                if let Some(query) = queries.get_mut(&live) {
                    query.ended_ns = Some(operation.ended_ns);
                }
            }
            _ => {}
        }
    }
    for (live, query) in queries {
        query.check(sales).map_err(|why| format!("live query {live}: {why}"))?;
    }
    Ok(())
}

impl Followed<'_> {
    fn check(&self, sales: &Sales) -> Result<(), String> {
        for pair in self.told.windows(2) {
            let ((_, before, old), (operation, index, new)) = (pair[0], pair[1]);
            if index <= before {
                return Err(format!("it went back behind entry {before} in {}", describe(operation)));
            }
            if old == new {
                return Err(format!("it told the same again in {}", describe(operation)));
            }
        }
        for (operation, index, count) in &self.told {
            if !sales.explain(self.event, self.seats, *index..=*index, *count, operation.ended_ns) {
                return Err(format!("this was not so at that entry: {}", describe(operation)));
            }
        }
        let Some((count, since_ns)) = sales.last_count(self.event, self.seats) else { return Ok(()) };
        let told = self.told.last().map(|(_, _, count)| *count);
        if told != Some(count) && self.ended_ns.is_some_and(|ended_ns| ended_ns > since_ns + TOLD_WITHIN_NS) {
            return Err(format!(
                "it missed a change: it told {told:?} last, and {count} were counted from {} on",
                seconds(since_ns)
            ));
        }
        Ok(())
    }
}
