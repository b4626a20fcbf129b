//! Verifies the state of a moment.
//!
//! Hash chains are recorded only now and then, so a moment usually lies between two. The next one covers all entries
//! before it. A machine only runs forward, so a command takes its result first, and withholds it until the check ends.

use super::Replay;
use crate::server::workers::restoration::contradiction::{NO_CHAIN, unverified};
use crate::tools::history::{HistoryError, Point};
use crate::types::Index;

impl Replay {
    /// Continues to the next recorded hash chain, unless one has confirmed the current state. Fails if it contradicts
    /// the replay, and warns if the state stays unverified. Returns the replay if it still has that state.
    pub(crate) fn check(mut self, progress: &mut dyn FnMut(Index)) -> Result<Option<Self>, HistoryError> {
        let moment = self.index();
        let reached = self.reach_chain(moment, progress);
        let is_unchanged = reached.is_ok() && self.index() == moment;

        self.conclude(moment, reached)?;
        Ok(is_unchanged.then_some(self))
    }

    /// Applies entries until a hash chain has confirmed the state at `moment`, or none can follow.
    pub(super) fn reach_chain(&mut self, moment: Index, progress: &mut dyn FnMut(Index)) -> Result<(), HistoryError> {
        while self.verified < moment && self.span.checks_chain {
            self.fill()?;
            let Some(last) = self.piece.entries.back().filter(|_| self.piece.is_settled) else { break };
            let end = Point::Index(last.index);
            self.advance_within(end, Point::Latest, progress)?;
        }
        Ok(())
    }

    /// Reports on the state at `moment`, given the result of applying later entries. Those might be damaged, and can be
    /// the very reason for choosing the moment, so only a contradiction is an error.
    pub(super) fn conclude(&self, moment: Index, reached: Result<(), HistoryError>) -> Result<(), HistoryError> {
        let reason = match reached {
            _ if self.verified >= moment => return Ok(()),
            Err(error @ HistoryError::Diverged(_)) => return Err(error),
            Err(error) => format!("the next recorded hash chain cannot be reached, because {error}"),
            Ok(()) if self.span.checks_chain => NO_CHAIN.to_owned(),
            Ok(()) => "--ignore-chain accepts any outcome".to_owned(),
        };
        (self.span.warn)(&format!("{}: {reason}", unverified(self.verified.next(), moment)));
        Ok(())
    }
}
