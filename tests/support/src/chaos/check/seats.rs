//! Checks seat sales: no seat is sold twice or lost, and held seats are released when their ticket expires.
//!
//! Answers carry the log index of each call, and tickets carry the log time at that index. This determines the number
//! of free and sold seats at any index, except for tickets that expire at around that time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::order::{self, Placed};
use super::{Outcome, describe, live};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended, Seats};

/// The number of seats per event.
pub const CAPACITY: u64 = 100;
/// How long a ticket holds its seats, in log time.
pub const HOLD_MS: u64 = 30_000;
/// How long the cluster remembers a request ID, in log time.
pub const REQUEST_ID_KEPT_MS: u64 = 600_000;
/// Once all faults are over, held seats must be released within this time after the last call. Log time can run at half
/// speed after a clock fault.
pub const ENDED_WITHIN_NS: u64 = 90_000_000_000;
/// The seats of an expired ticket must be released once `LATE_TICKETS` more tickets have been issued and `LATE_MS` of
/// log time has passed.
const LATE_TICKETS: usize = 20;
const LATE_MS: u64 = 5_000;

pub fn check(operations: &[&Operation]) -> Outcome {
    match check_all(operations) {
        Ok(None) => Outcome::Valid { operations: operations.len() },
        Ok(Some(unknown)) => Outcome::Unknown(unknown),
        Err(why) => Outcome::Violation(why),
    }
}

/// Returns `Ok(Some(reason))` if the check is inconclusive.
fn check_all(operations: &[&Operation]) -> Result<Option<String>, String> {
    if let Some(broken) = operations.iter().find(|operation| matches!(operation.outcome, Ended::Ok(Answer::Broken(_))))
    {
        return Err(format!("the service has failed: {}", describe(broken)));
    }
    let sales = Sales::new(operations)?;
    let placed: Vec<_> = sales.calls.iter().filter_map(|call| Some(Placed::write(call, index(call)?))).collect();
    order::check(&placed)?;
    sales.calls.iter().try_for_each(|call| sales.check_call(call))?;
    for operation in operations {
        if let (Call::CountSeats { event, seats }, Ended::Ok(Answer::Count(count))) =
            (operation.call, &operation.outcome)
            && !sales.explain(event, seats, sales.indexes(operation), *count, operation.ended_ns)
        {
            return Err(format!("no order of the calls explains {}", describe(operation)));
        }
    }
    live::check(&sales, operations)?;
    sales.check_end()
}

/// All holds and sales of a run.
pub struct Sales {
    /// All write calls, with the attempts of each merged into one operation.
    calls: Vec<Operation>,
    events: BTreeMap<u32, Event>,
    /// The return times of calls, each with the highest index returned by then.
    ended: Vec<(u64, u64)>,
    /// The start times of calls, each with the lowest index of any call from then on.
    called: Vec<(u64, u64)>,
    /// The time after which there were no more calls, followed by each event's counts in chronological order.
    quiet_ns: u64,
    last_counts: BTreeMap<(u32, bool), Vec<Counted>>,
}

/// The result of a query that counts seats.
struct Counted {
    called_ns: u64,
    ended_ns: u64,
    count: u64,
}

#[derive(Default)]
struct Event {
    tickets: Vec<Ticket>,
    /// Unanswered calls that might hold seats, as start time and number of seats.
    open: Vec<(u64, u64)>,
}

struct Ticket {
    id: u64,
    /// The entry that issued it.
    index: u64,
    seats: u64,
    /// The last entry at which the ticket had definitely not expired.
    in_time_to: u64,
    /// The first entry at which the ticket had definitely expired.
    late_from: u64,
    /// The first entry at which its seats must be free, unless they were sold.
    gone_from: u64,
    sale: Option<Sale>,
}

#[derive(Clone, Copy)]
enum Sale {
    /// Sold at this log index.
    At(u64),
    /// Possibly sold by an unanswered call that started at `called_ns`.
    Maybe { called_ns: u64 },
}

/// Returns the log index of a successful call.
fn index(call: &Operation) -> Option<u64> {
    match call.outcome {
        Ended::Ok(Answer::Ticket { index, .. } | Answer::Index(index)) => Some(index),
        _ => None,
    }
}

/// Returns the log index and log time of each ticket, in log order.
fn times<'a>(operations: impl Iterator<Item = &'a Operation>) -> Vec<(u64, u64)> {
    let time = |operation: &Operation| match operation.outcome {
        Ended::Ok(Answer::Ticket { index, until_ms, .. }) => Some((index, until_ms.saturating_sub(HOLD_MS))),
        _ => None,
    };
    let mut times: Vec<_> = operations.filter_map(time).collect();
    times.sort_unstable();
    times.dedup();
    times
}

/// Merges all attempts that share a request ID into one call, which lasts from the first attempt to the first answer.
fn join_attempts(operations: &[&Operation]) -> Result<Vec<Operation>, String> {
    let times = times(operations.iter().copied());
    // After such a jump in time the cluster has forgotten request IDs, so it might have run calls again.
    let has_leapt = times.windows(2).any(|pair| pair[1].1.saturating_sub(pair[0].1) >= REQUEST_ID_KEPT_MS);
    let mut by_request = BTreeMap::<u64, Vec<&Operation>>::new();
    for operation in operations {
        if let Call::Hold { request, .. } | Call::Confirm { request, .. } = operation.call {
            by_request.entry(request).or_default().push(operation);
        }
    }
    let mut calls = Vec::new();
    for mut attempts in by_request.into_values() {
        let called_ns = attempts.iter().map(|attempt| attempt.called_ns).min().unwrap_or_default();
        attempts.sort_by_key(|attempt| (!matches!(attempt.outcome, Ended::Ok(_)), attempt.ended_ns));
        let first = attempts[0];
        let others = attempts[1..].iter().filter(|other| matches!(other.outcome, Ended::Ok(_)));
        for other in others.filter(|other| other.outcome != first.outcome) {
            if !has_leapt {
                return Err(format!("a call ran twice: {}, and {}", describe(first), describe(other)));
            }
            calls.push(Operation { called_ns, ..(*other).clone() });
        }
        let open = attempts.iter().find(|attempt| matches!(attempt.outcome, Ended::Unknown(_)));
        let is_answered = matches!(first.outcome, Ended::Ok(_));
        let outcome = open.filter(|_| !is_answered).unwrap_or(&first).outcome.clone();
        calls.push(Operation { called_ns, outcome, ..first.clone() });
    }
    Ok(calls)
}

impl Sales {
    fn new(operations: &[&Operation]) -> Result<Self, String> {
        let calls = join_attempts(operations)?;
        let times = times(calls.iter());
        if let Some(pair) = times.windows(2).find(|pair| pair[0].1 > pair[1].1) {
            return Err(format!("the log's time went back between the entries {} and {}", pair[0].0, pair[1].0));
        }
        let mut events = BTreeMap::<u32, Event>::new();
        let mut places = BTreeMap::new();
        for call in &calls {
            let Call::Hold { event: number, seats, .. } = call.call else { continue };
            let event = events.entry(number).or_default();
            match call.outcome {
                Ended::Ok(Answer::Ticket { id, index, until_ms }) => {
                    if places.insert(id, (number, event.tickets.len())).is_some() {
                        return Err(format!("an ID was issued twice: {}", describe(call)));
                    }
                    event.tickets.push(Ticket::new(id, index, seats.into(), until_ms, &times));
                }
                Ended::Unknown(_) => event.open.push((call.called_ns, seats.into())),
                _ => {}
            }
        }
        for call in &calls {
            let Call::Confirm { ticket, .. } = call.call else { continue };
            let ticket = places.get(&ticket).and_then(|(event, place)| events.get_mut(event)?.tickets.get_mut(*place));
            let ticket = ticket.ok_or_else(|| format!("nobody has this ticket: {}", describe(call)))?;
            match (&call.outcome, ticket.sale) {
                (Ended::Ok(Answer::Index(_)), Some(Sale::At(before))) => {
                    return Err(format!("seats were sold twice, at entry {before} and in {}", describe(call)));
                }
                (Ended::Ok(Answer::Index(index)), _) => ticket.sale = Some(Sale::At(*index)),
                (Ended::Unknown(_), None) => ticket.sale = Some(Sale::Maybe { called_ns: call.called_ns }),
                _ => {}
            }
        }
        let answered = || calls.iter().filter_map(|call| Some((call, index(call)?)));
        let mut ended: Vec<_> = answered().map(|(call, index)| (call.ended_ns, index)).collect();
        ended.sort_unstable();
        let mut called: Vec<_> = answered().map(|(call, index)| (call.called_ns, index)).collect();
        called.sort_unstable();
        (1..ended.len()).for_each(|place| ended[place].1 = ended[place].1.max(ended[place - 1].1));
        (1..called.len()).rev().for_each(|place| called[place - 1].1 = called[place - 1].1.min(called[place].1));
        let writes = operations.iter().filter(|one| matches!(one.call, Call::Hold { .. } | Call::Confirm { .. }));
        let quiet_ns = writes.map(|write| write.ended_ns).max().unwrap_or_default();
        let mut last_counts = BTreeMap::<_, Vec<_>>::new();
        for operation in operations.iter().filter(|operation| operation.called_ns > quiet_ns) {
            let Operation { call, called_ns, ended_ns, ref outcome, .. } = **operation;
            if let (Call::CountSeats { event, seats }, Ended::Ok(Answer::Count(count))) = (call, outcome) {
                let counted = Counted { called_ns, ended_ns, count: *count };
                last_counts.entry((event, seats == Seats::Sold)).or_default().push(counted);
            }
        }
        last_counts.values_mut().for_each(|counts| counts.sort_by_key(|counted| counted.called_ns));
        Ok(Self { calls, events, ended, called, quiet_ns, last_counts })
    }

    /// Returns the range of log indexes at which an operation could have been answered.
    fn indexes(&self, operation: &Operation) -> RangeInclusive<u64> {
        let before = self.ended.partition_point(|(ended_ns, _)| *ended_ns < operation.called_ns);
        let behind = self.called.partition_point(|(called_ns, _)| *called_ns <= operation.ended_ns);
        let first = before.checked_sub(1).map_or(0, |last| self.ended[last].1);
        first..=self.called.get(behind).map_or(u64::MAX, |(_, index)| index - 1)
    }

    /// Returns whether the event could have had `count` free or sold seats at one of `indexes`, as observed by `by_ns`.
    pub fn explain(&self, event: u32, seats: Seats, indexes: RangeInclusive<u64>, count: u64, by_ns: u64) -> bool {
        let none = Event::default();
        let event = self.events.get(&event).unwrap_or(&none);
        let (first, last) = indexes.into_inner();
        let change = |ticket: &Ticket| match (seats, ticket.sale) {
            (Seats::Free, _) => Some(ticket.index),
            (Seats::Sold, Some(Sale::At(index))) => Some(index),
            (Seats::Sold, _) => None,
        };
        let changes = event.tickets.iter().filter_map(change).filter(|index| first < *index && *index <= last);
        let mut starts: Vec<_> = [first].into_iter().chain(changes).collect();
        starts.sort_unstable();
        starts.iter().enumerate().any(|(place, start)| {
            let end = starts.get(place + 1).map_or(last, |next| next - 1);
            event.count(seats, *start..=end, by_ns).contains(&count)
        })
    }

    fn check_call(&self, call: &Operation) -> Result<(), String> {
        let wrong = |why: &str| Err(format!("{why}: {}", describe(call)));
        match (call.call, &call.outcome) {
            (Call::Hold { event, .. }, Ended::Ok(Answer::Ticket { index, .. })) => {
                let taken = self.events[&event].surely_taken(&(*index..=*index));
                if taken > CAPACITY {
                    return wrong(&format!("{taken} of {CAPACITY} seats were held or sold"));
                }
            }
            (Call::Hold { event, seats, .. }, Ended::Ok(Answer::TooFew { free })) => {
                if *free >= seats.into() {
                    return wrong("enough seats were free");
                }
                if !self.explain(event, Seats::Free, self.indexes(call), *free, call.ended_ns) {
                    return wrong("no order of the calls explains the free seats");
                }
            }
            (Call::Confirm { ticket: id, .. }, Ended::Ok(answer)) => {
                let mut tickets = self.events.values().flat_map(|event| &event.tickets);
                let Some(ticket) = tickets.find(|ticket| ticket.id == id) else {
                    return wrong("nobody has this ticket");
                };
                match answer {
                    Answer::Index(index) if *index <= ticket.index => {
                        return wrong("the seats were sold before they were held");
                    }
                    Answer::Index(index) if *index > ticket.late_from => {
                        return wrong("the seats were sold after their time");
                    }
                    Answer::NotHeld if ticket.is_surely_held(*self.indexes(call).end()) => {
                        return wrong("the seats were held, and not sold");
                    }
                    Answer::Index(_) | Answer::NotHeld => {}
                    _ => return wrong("the answer does not fit the call"),
                }
            }
            (_, Ended::Ok(_)) => return wrong("the answer does not fit the call"),
            (_, Ended::Failed(_) | Ended::Unknown(_)) => {}
        }
        Ok(())
    }

    /// Checks that no seats are held at the end of the run. Returns `Ok(Some(reason))` if the check is inconclusive.
    fn check_end(&self) -> Result<Option<String>, String> {
        let mut unknown = None;
        for (number, event) in self.events.iter().filter(|(_, event)| event.is_known()) {
            let sold: u64 =
                event.tickets.iter().filter(|ticket| ticket.sale.is_some()).map(|ticket| ticket.seats).sum();
            let last = |is_sold| self.last_counts.get(&(*number, is_sold)).and_then(|counts| counts.last());
            let (Some(free), Some(_)) = (last(false), last(true)) else {
                unknown = Some(format!("the seats of event {number} could not be counted at the end"));
                continue;
            };
            if free.count + sold == CAPACITY {
                continue;
            }
            let held = format!("{} seats of event {number} are free and {sold} sold at the end", free.count);
            if free.called_ns > self.quiet_ns + ENDED_WITHIN_NS {
                return Err(format!("{held}, so some are held for ever"));
            }
            unknown = Some(format!("{held}, but the run was too short to show whether the others are held for ever"));
        }
        Ok(unknown)
    }

    /// Returns the final count of an event's seats and the time since which it has been stable, or `None` if an
    /// unanswered call could still change it.
    pub fn last_count(&self, event: u32, seats: Seats) -> Option<(u64, u64)> {
        if self.events.get(&event).is_some_and(|event| !event.is_known()) {
            return None;
        }
        let counts = self.last_counts.get(&(event, seats == Seats::Sold))?;
        let last = counts.last()?.count;
        let since = counts.iter().rev().take_while(|counted| counted.count == last).last()?;
        Some((last, since.ended_ns))
    }
}

impl Event {
    /// Returns whether every call has been answered.
    fn is_known(&self) -> bool {
        let is_known = |ticket: &Ticket| !matches!(ticket.sale, Some(Sale::Maybe { .. }));
        self.open.is_empty() && self.tickets.iter().all(is_known)
    }

    /// Returns the number of seats that were definitely held or sold throughout `indexes`.
    fn surely_taken(&self, indexes: &RangeInclusive<u64>) -> u64 {
        let is_taken = |ticket: &&Ticket| {
            let is_sold = matches!(ticket.sale, Some(Sale::At(_)));
            ticket.index <= *indexes.start() && (is_sold || *indexes.end() <= ticket.in_time_to)
        };
        self.tickets.iter().filter(is_taken).map(|ticket| ticket.seats).sum()
    }

    /// Returns the possible numbers of free or sold seats at one of `indexes`. No call may change them within that
    /// range.
    fn count(&self, seats: Seats, indexes: RangeInclusive<u64>, by_ns: u64) -> RangeInclusive<u64> {
        let first = *indexes.start();
        let sum = |is_counted: &dyn Fn(&Ticket) -> bool| -> u64 {
            self.tickets.iter().filter(|ticket| is_counted(ticket)).map(|ticket| ticket.seats).sum()
        };
        match seats {
            Seats::Sold => {
                let sold = sum(&|ticket| matches!(ticket.sale, Some(Sale::At(index)) if index <= first));
                let maybe =
                    |ticket: &Ticket| matches!(ticket.sale, Some(Sale::Maybe { called_ns }) if called_ns <= by_ns);
                sold..=sold + sum(&maybe)
            }
            Seats::Free => {
                let may_be_taken =
                    |ticket: &Ticket| ticket.index <= first && (ticket.sale.is_some() || first < ticket.gone_from);
                let open = self.open.iter().filter(|(called_ns, _)| *called_ns <= by_ns).map(|(_, seats)| seats);
                let most = sum(&may_be_taken) + open.sum::<u64>();
                CAPACITY.saturating_sub(most)..=CAPACITY.saturating_sub(self.surely_taken(&indexes))
            }
        }
    }
}

impl Ticket {
    /// `times` holds the known pairs of log index and log time.
    fn new(id: u64, index: u64, seats: u64, until_ms: u64, times: &[(u64, u64)]) -> Self {
        let late = times.partition_point(|(_, time_ms)| *time_ms < until_ms);
        let late_from = times.get(late).map_or(u64::MAX, |(index, _)| *index);
        let is_gone = |(_, time_ms): &&(u64, u64)| *time_ms >= times[late].1 + LATE_MS;
        let gone = times.iter().skip(late + LATE_TICKETS).find(is_gone);
        let in_time_to = late.checked_sub(1).map_or(0, |last| times[last].0);
        Self {
            id,
            index,
            seats,
            in_time_to,
            late_from,
            gone_from: gone.map_or(u64::MAX, |(index, _)| *index),
            sale: None,
        }
    }

    /// Returns whether the ticket's seats were definitely held, and not sold, up to and including index `to`.
    fn is_surely_held(&self, to: u64) -> bool {
        match self.sale {
            None => to <= self.in_time_to,
            Some(Sale::At(index)) => to < index,
            Some(Sale::Maybe { .. }) => false,
        }
    }
}
