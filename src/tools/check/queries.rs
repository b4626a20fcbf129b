//! Checks that queries do not change the state, because each query runs on one replica only.

use super::context::{CheckContext, MAX_DEATHS, ReferenceRun};
use super::history::{Message, order_hint};
use super::promises::{CheckAbort, Finding, Promise};
use crate::machine::{Machine, Runner};
use crate::trial::ReplySummary;

/// Maximum number of queries that are tried alone, to name the one that has changed the state.
const MAX_SUSPECTS: usize = 20;

pub(super) fn check(context: &CheckContext<'_>, first: &ReferenceRun) -> Result<Vec<Finding>, CheckAbort> {
    let mut query_run = QueryRun::default();
    match run(context, first, &mut query_run, None) {
        Ok(()) => {}
        Err(CheckAbort::Found(finding)) if finding.promise == Promise::Queries => {
            let culprit = find_culprit(context, first).unwrap_or_else(|| "A query".to_owned());
            let message = format!("{}. {culprit} changes the state: do that in a command", finding.message);
            query_run.findings.push(Finding::new(Promise::Queries, message));
        }
        Err(CheckAbort::Found(finding)) => query_run.findings.push(finding),
        Err(host) => return Err(host),
    }
    Ok(query_run.findings)
}

fn find_culprit(context: &CheckContext<'_>, first: &ReferenceRun) -> Option<String> {
    let is_guilty = |query: &&Message| run(context, first, &mut QueryRun::default(), Some(query)).is_err();
    let culprit = context.history.distinct_queries().take(MAX_SUSPECTS).find(is_guilty)?;
    Some(format!("The query {}", context.history.message(&culprit.request)))
}

#[derive(Default)]
struct QueryRun {
    queries: usize,
    deaths: usize,
    findings: Vec<Finding>,
}

/// Repeats the reference run with queries between the entries: all, or `only` this one.
fn run(
    context: &CheckContext<'_>,
    first: &ReferenceRun,
    query_run: &mut QueryRun,
    only: Option<&Message>,
) -> Result<(), CheckAbort> {
    let found = |message: String| Err(CheckAbort::Found(Finding::new(Promise::Queries, message)));
    let mut runner = Runner::new(context.start()?);
    let mut queries =
        context.history.queries.iter().filter(|(_, query)| only.is_none_or(|only| only == query)).peekable();
    for position in 0..=first.applied_entries.len() {
        while let Some((_, query)) = queries.next_if(|(at, _)| *at <= position) {
            query_run.ask(context, &mut runner, query, first.is_exact)?;
        }
        let Some(entry) = context.history.entries[..first.applied_entries.len()].get(position) else { break };
        let described = context.history.describe(entry.index);
        let applied = context.apply(&mut runner, entry, &first.rulings)?;
        let applied = applied.map_err(|fault| CheckAbort::Found(Finding::died(&described, &fault)))?;
        if let Some(difference) = first.difference(&applied) {
            return found(format!("{described}, after {} queries: {difference}", query_run.queries));
        }
    }
    let state = runner.machine_mut().map(|machine| context.write(machine, Machine::MAX_CHUNK_BYTES));
    if first.state.is_some()
        && let Some(state) = state
        && let Some(difference) = first.state_difference(&state?)
    {
        return found(format!(
            "after {} queries all commands had the same results, but the state is different: {difference}",
            query_run.queries
        ));
    }
    Ok(())
}

impl QueryRun {
    /// Runs a query twice. Does nothing after [`MAX_DEATHS`] queries have killed the instance.
    fn ask(
        &mut self,
        context: &CheckContext<'_>,
        runner: &mut Runner,
        query: &Message,
        ignores_order: bool,
    ) -> Result<(), CheckAbort> {
        if self.deaths >= MAX_DEATHS {
            return Ok(());
        }
        self.queries += 1;
        let request = &query.request;
        let mut answers = Vec::new();
        for _ in 0..2 {
            match context.query(runner, query)? {
                Ok(answer) => answers.push(answer),
                Err(fault) => {
                    self.deaths += 1;
                    self.findings.push(Finding::died(&format!("query {}", context.history.message(request)), &fault));
                    return Ok(());
                }
            }
        }
        if let Some(finding) = context.failed_call("query", request, &answers[0].reply) {
            self.findings.push(finding);
        }
        let [once, again] = [0, 1].map(|number| ReplySummary::of(&answers[number].reply));
        let is_same_but_for_order = answers[0].reply != answers[1].reply && once.is_like(&again);
        if answers[0] != answers[1] && !(ignores_order && is_same_but_for_order) {
            let hint = order_hint(is_same_but_for_order);
            let message =
                format!("query {} had a different answer the second time{hint}", context.history.message(request));
            self.findings.push(Finding::new(Promise::Queries, message));
        }
        Ok(())
    }
}
