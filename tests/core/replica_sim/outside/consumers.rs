//! Consumers that poll random peers from their cursors, and sometimes stay away for longer than events are kept.

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use zraft::protocol::{Cursor, Expiry, Start};
use zraft::types::Incarnation;

use super::{CONSUMERS, Sim};

/// Maximum number of polls that take a consumer to the end of its stream.
const MAX_FINAL_POLLS: usize = 100;

#[derive(Default)]
pub struct Consumer {
    /// `None` until its first page, and after its cursor has expired.
    cursor: Option<Cursor>,
    away_until: u64,
}

impl Sim {
    pub(super) fn run_consumer(&mut self, number: usize) {
        let rng = &mut self.outside.rng;
        let consumer = &mut self.outside.consumers[number];
        if consumer.away_until > self.now || !rng.random_bool(0.1) {
            return;
        }
        if rng.random_bool(0.05) {
            consumer.away_until = self.now + rng.random_range(0..800);
        }
        let id = self.nodes.keys().copied().choose(rng).expect("a node");
        self.poll(number, id);
    }

    fn stream_of(&self, number: usize) -> &'static str {
        let streams = self.known_streams();
        streams[number % streams.len()]
    }

    fn poll(&mut self, number: usize, id: Incarnation) {
        let stream = self.stream_of(number);
        let anew = *[Start::Oldest, Start::Now].choose(&mut self.outside.rng).expect("a start");
        let start = self.outside.consumers[number].cursor.map_or(anew, Start::After);
        let Some((machine, visible)) = self.feed(id) else { return };
        let Some(view) = machine.stream(stream) else { return };
        let applied = machine.applied().index;
        // Entries that are not final can delete events too, and the oracle does not know them.
        let is_final = self.oracle.knows((applied, machine.chain()));

        match view.read(start, visible).expect("the state can be read") {
            Ok(page) if page.after.index() > visible => self.count("events: a peer is behind the cursor"),
            Ok(page) => {
                let model = &self.oracle.streams;
                assert!(page.through <= visible, "{id} shows entries that are not final");
                model.check_page(stream, &page);
                match start {
                    Start::After(cursor) => assert_eq!(page.after, cursor, "{id} continues elsewhere"),
                    Start::Oldest if is_final => model.check_oldest(stream, page.after.index(), applied),
                    Start::Oldest => {}
                    _ => assert!(page.records.is_empty(), "a consumer that begins now gets earlier events"),
                }
                self.outside.consumers[number].cursor = Some(page.after.at(page.through));
                if page.records.is_empty() {
                    return;
                }

                let node = &self.nodes[&id];
                let events = [
                    (true, if self.plan.runs_service { "events: of a service" } else { "events: of a backend" }),
                    (!node.replica.raft().is_leader(), "events: read at a follower"),
                    (applied > visible, "events: read from a machine that is ahead"),
                    (page.after.index() < node.knows_changes_after, "events: read across a snapshot or an upgrade"),
                ];
                events.into_iter().filter(|(has_occurred, _)| *has_occurred).for_each(|(_, event)| self.count(event));
            }
            Err(_) if !is_final => {}
            Err(cause) => {
                let cursor = self.outside.consumers[number].cursor.take().expect("only a cursor expires");
                self.oracle.streams.check_expiry(stream, cursor.index(), applied, cause);
                let is_upgrade = cause == Expiry::Upgrade;
                self.count(if is_upgrade { "events: expired by an upgrade" } else { "events: expired by retention" });
            }
        }
    }

    /// Asserts that each consumer reaches the last entry at a member of a settled cluster.
    pub(in super::super) fn check_consumers(&mut self, members: &[Incarnation]) {
        for number in 0..CONSUMERS {
            if !self.oracle.streams.has(self.stream_of(number)) {
                continue;
            }
            let has_arrived =
                |sim: &Self| sim.outside.consumers[number].cursor.is_some_and(|it| it.index() == sim.oracle.last());
            for id in members.iter().cycle().skip(number).take(MAX_FINAL_POLLS) {
                self.poll(number, *id);
                if has_arrived(self) {
                    break;
                }
            }
            assert!(has_arrived(self), "consumer {number} stays behind");
        }
    }
}
