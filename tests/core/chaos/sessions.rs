//! Tests the checkers for ephemeral entries, triggers, expiry and the journal on small histories.

use zraft_test_support::chaos::check::{self, Outcome};
use zraft_test_support::chaos::history::{
    Answer, Call, History, Notice, Operation, Outcome as Ended, SessionNotice, Workload,
};

const S: u64 = 1_000_000_000;

/// Builds a history step by step. Times are in seconds.
struct HistoryBuilder {
    workload: Workload,
    history: History,
}

impl HistoryBuilder {
    fn of(workload: Workload) -> Self {
        Self { workload, history: History::default() }
    }

    fn operation(mut self, called: u64, ended: u64, call: Call, outcome: Ended) -> Self {
        let (workload, called_ns, ended_ns) = (self.workload, called * S, ended * S);
        self.history.operations.push(Operation { workload, client: 0, process: 0, call, called_ns, ended_ns, outcome });
        self
    }

    fn ok(self, at: u64, call: Call, answer: Answer) -> Self {
        self.operation(at, at, call, Ended::Ok(answer))
    }

    fn noticed(mut self, at: u64, notice: Notice) -> Self {
        let notice = SessionNotice { workload: self.workload, client: 0, session: 9, at_ns: at * S, notice };
        self.history.notices.push(notice);
        self
    }

    fn verdict(&self) -> Outcome {
        let of_this = |verdict: &check::Verdict| verdict.workload == self.workload.name();
        check::check(&self.history).into_iter().find(of_this).unwrap().outcome
    }

    fn valid(self) {
        let verdict = self.verdict();
        assert!(matches!(verdict, Outcome::Valid { .. }), "{verdict:?}");
    }

    fn unknown(self) {
        let verdict = self.verdict();
        assert!(matches!(verdict, Outcome::Unknown(_)), "{verdict:?}");
    }

    fn wrong(self, why: &str) {
        let verdict = self.verdict();
        assert!(matches!(&verdict, Outcome::Violation(found) if found.contains(why)), "{verdict:?}");
    }

    /// A client lists the ephemeral entries.
    fn look(self, at: u64, there: &[(u32, u64)]) -> Self {
        self.ok(at, Call::Look, Answer::Owners(there.to_vec()))
    }

    fn alive(self, at: u64) -> Self {
        self.ok(at, Call::Live { session: 9 }, Answer::Done)
    }

    /// Trigger 1 is armed on key 5.
    fn armed(self, at: u64, index: u64) -> Self {
        self.ok(at, Call::Watch { session: 9, key: 5 }, Answer::Armed { trigger: 1, index })
    }

    fn changed(self, at: u64, index: u64) -> Self {
        self.ok(at, Call::Change { key: 5, value: index }, Answer::Index(index))
    }

    fn read(self, at: u64, index: u64) -> Self {
        self.ok(at, Call::ReadWatched { session: 9 }, Answer::Indexes(vec![(5, index)]))
    }

    fn fired(self, at: u64, data_changed: bool) -> Self {
        self.noticed(at, Notice::Fired { trigger: 1, data_changed })
    }

    fn ended(self, at: u64) -> Self {
        self.noticed(at, Notice::Ended { how: "has expired".to_owned() })
    }
}

/// Session 9 puts entry 3 at 1 s.
fn entry() -> HistoryBuilder {
    HistoryBuilder::of(Workload::Ephemeral).ok(1, Call::PutEphemeral { session: 9, key: 3 }, Answer::Done)
}

const CLOSE: Call = Call::Close { session: 9 };

#[test]
fn an_entry_lives_as_long_as_its_session() {
    let close = || entry().look(2, &[(3, 9)]).alive(4).ok(5, CLOSE, Answer::Done).ended(5);
    close().look(6, &[]).valid();
    close().look(6, &[(3, 9)]).wrong("its session was over");
    entry().look(2, &[]).alive(4).ended(5).look(6, &[]).wrong("its session was alive");
    // Nothing proves that the session was still alive when the entry disappeared.
    entry().alive(2).look(3, &[]).ended(4).valid();
    entry().alive(2).ended(4).look(5, &[(3, 9)]).look(6, &[]).wrong("its session was over");
    entry().look(3, &[]).look(4, &[(3, 9)]).ended(5).look(6, &[]).wrong("came back");
    close().look(6, &[(4, 9)]).wrong("never put");
    close().look(6, &[(3, 8)]).wrong("never put");
}

#[test]
fn an_entry_that_may_have_been_put_may_be_there_or_not() {
    let put = |outcome| {
        HistoryBuilder::of(Workload::Ephemeral)
            .operation(1, 2, Call::PutEphemeral { session: 9, key: 3 }, outcome)
            .look(3, &[])
    };
    let unknown = || put(Ended::Unknown(String::new()));
    unknown().look(4, &[(3, 9)]).ended(5).look(6, &[]).valid();
    unknown().ended(5).look(6, &[(3, 9)]).wrong("its session was over");
    put(Ended::Failed(String::new())).look(4, &[(3, 9)]).ended(5).look(6, &[]).wrong("never put");
}

#[test]
fn entries_of_abandoned_sessions_are_removed_in_time() {
    let left = || entry().noticed(5, Notice::Abandoned).look(6, &[(3, 9)]);
    left().look(20, &[]).valid();
    left().look(20, &[(3, 9)]).unknown();
    left().look(36, &[(3, 9)]).wrong("stays");
    let timed_out = entry().operation(5, 10, CLOSE, Ended::Unknown(String::new()));
    timed_out.look(36, &[(3, 9)]).wrong("stays");
    entry().look(2, &[(3, 9)]).unknown();
    entry().noticed(5, Notice::Abandoned).unknown();
}

fn trigger() -> HistoryBuilder {
    HistoryBuilder::of(Workload::Trigger).armed(1, 10)
}

#[test]
fn a_trigger_fires_once_and_for_a_reason() {
    trigger().changed(2, 11).fired(3, true).read(4, 11).valid();
    trigger().fired(3, false).read(4, 10).valid();
    trigger().changed(2, 11).fired(3, true).fired(4, true).wrong("fired twice");
    trigger().changed(0, 10).fired(3, true).wrong("nothing had changed");
    trigger().changed(4, 11).fired(3, true).wrong("nothing had changed");
    let maybe = |outcome| trigger().operation(2, 3, Call::Change { key: 5, value: 1 }, outcome).fired(3, true);
    maybe(Ended::Unknown(String::new())).valid();
    maybe(Ended::Failed(String::new())).wrong("nothing had changed");
    trigger().changed(2, 11).fired(3, true).read(4, 10).wrong("an older state was read");
}

#[test]
fn a_trigger_is_not_lost_while_its_session_lives() {
    let seen = || trigger().changed(2, 11).read(3, 11);
    seen().read(8, 11).wrong("was lost");
    seen().fired(4, true).read(8, 11).valid();
    seen().fired(7, true).read(8, 11).wrong("was lost");
    // The session might have ended in the meantime.
    seen().valid();
    trigger().changed(2, 11).read(3, 10).read(8, 10).valid();
    trigger().ended(5).wrong("had not fired");
    trigger().fired(5, false).ended(5).valid();
}

#[test]
fn an_incomplete_history_proves_nothing() {
    let mut builder = trigger().ended(5);
    builder.history.is_cut = true;
    builder.unknown();
}

#[test]
fn a_row_is_visible_until_its_end_and_no_longer() {
    let seen = |now_ms, end_ms| {
        HistoryBuilder::of(Workload::Expiry).ok(1, Call::PutRows { count: 1 }, Answer::End { end_ms: 50 }).ok(
            2,
            Call::FirstEnd { is_query: true },
            Answer::FirstEnd { now_ms, end_ms },
        )
    };
    seen(49, Some(50)).valid();
    seen(40, Some(45)).valid();
    seen(50, None).valid();
    seen(50, Some(50)).wrong("after its end");
    seen(49, None).wrong("gone early");
    seen(49, Some(51)).wrong("gone early");
}

#[test]
fn a_timer_takes_effect_once() {
    let counted = |at, runs| {
        HistoryBuilder::of(Workload::Expiry)
            .ok(1, Call::SetTimer { timer: 7 }, Answer::Done)
            .ok(2, Call::CountRuns { timer: 7 }, Answer::Count(0))
            .ok(at, Call::CountRuns { timer: 7 }, Answer::Count(runs))
    };
    counted(100, 1).valid();
    counted(3, 0).unknown();
    counted(100, 0).wrong("lost");
    counted(3, 2).wrong("more than once");
}

#[test]
fn calls_over_http_run_once_and_in_order_or_never() {
    let append = |value| Call::Append { list: 0, value };
    let open = || Ended::Unknown(String::new());
    let sent = |second: Ended| {
        HistoryBuilder::of(Workload::Journal).operation(1, 2, append(1), open()).operation(1, 2, append(2), second)
    };
    let read =
        |history: HistoryBuilder, all: &[u64]| history.ok(3, Call::ReadList { list: 0 }, Answer::List(all.to_vec()));
    read(sent(open()), &[1, 2]).valid();
    read(sent(open()), &[2, 1]).wrong("out of order");
    read(sent(open()), &[1, 1]).wrong("twice");
    read(sent(Ended::Failed(String::new())), &[1, 2]).wrong("failed, but is in the list");
    read(sent(Ended::Ok(Answer::Broken("stuck".to_owned()))), &[1]).wrong("stuck");
}
