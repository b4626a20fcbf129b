//! Puts the same questions to two instances. Different answers reveal state that no snapshot has.

use super::calls::{Subject, name_of};
use super::findings::TrialError;
use super::reply::ReplySummary;
use crate::machine::{Sample, SampleKind};

/// How often an instance must give another answer, before that counts as a difference and not as chance.
const CONFIRMATIONS: usize = 32;

/// What an instance can be asked without changing it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Question<'a> {
    Query(&'a Sample),
    Deadline,
}

/// The answers of an instance, which need not exist any more.
pub(super) struct Answers<'a> {
    stable: Vec<(Question<'a>, ReplySummary)>,
    /// The queries whose answers change by themselves, or that got none.
    pub(super) unstable: Vec<Question<'a>>,
}

/// A question that another instance has answered differently.
pub(super) struct Difference<'a> {
    pub(super) question: Question<'a>,
    pub(super) old: ReplySummary,
    pub(super) new: ReplySummary,
}

impl<'a> Answers<'a> {
    pub(super) fn of(subject: &mut Subject, samples: &'a [Sample]) -> Result<Self, TrialError> {
        let queries = samples.iter().filter(|sample| sample.kind == SampleKind::Query).map(Question::Query);
        let mut answers = Self { stable: Vec::new(), unstable: Vec::new() };
        for question in [Question::Deadline].into_iter().chain(queries) {
            match (question.ask(subject)?, question.ask(subject)?) {
                // It is a call of an earlier build.
                (Some(first), _) if first.malformation().is_some() => {}
                (Some(first), Some(second)) if first.is_like(&second) => answers.stable.push((question, first)),
                _ => answers.unstable.push(question),
            }
        }
        Ok(answers)
    }

    /// Whether any query was asked.
    pub(super) fn has_queries(&self) -> bool {
        let mut questions = self.stable.iter().map(|(question, _)| question).chain(&self.unstable);
        questions.any(|question| *question != Question::Deadline)
    }

    /// Asks another instance. The questions that it leaves unanswered join the unstable ones.
    pub(super) fn compare(&mut self, subject: &mut Subject) -> Result<Vec<Difference<'a>>, TrialError> {
        let mut differences = Vec::new();
        for (question, old) in &self.stable {
            match question.ask(subject)? {
                None => self.unstable.push(*question),
                Some(new) if new.is_like(old) || question.ever_gets(old, subject)? => {}
                Some(new) => differences.push(Difference { question: *question, old: old.clone(), new }),
            }
        }
        Ok(differences)
    }
}

impl<'a> Question<'a> {
    pub(super) fn sample(self) -> Option<&'a Sample> {
        if let Self::Query(sample) = self { Some(sample) } else { None }
    }

    pub(super) fn name(self) -> String {
        match self {
            Self::Query(sample) => name_of(sample),
            Self::Deadline => "the time of the next timer".to_owned(),
        }
    }

    fn ask(self, subject: &mut Subject) -> Result<Option<ReplySummary>, TrialError> {
        match self {
            Self::Query(sample) => subject.call(sample, &sample.data),
            Self::Deadline => subject.deadline(),
        }
    }

    /// A query that draws one of a few answers can have given the same one twice.
    fn ever_gets(self, expected: &ReplySummary, subject: &mut Subject) -> Result<bool, TrialError> {
        let mut previous: Option<ReplySummary> = None;
        for _ in 0..CONFIRMATIONS {
            let Some(answer) = self.ask(subject)? else { break };
            if answer.is_like(expected) || previous.is_some_and(|previous| !previous.is_like(&answer)) {
                return Ok(true);
            }
            previous = Some(answer);
        }
        Ok(false)
    }
}
