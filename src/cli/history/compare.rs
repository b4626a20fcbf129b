//! `zraft replay --with`: prints where a new build differs from the one that ran, and a summary by function.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::moment::{progress, verify};
use super::records;
use super::text::{LISTS, call_as_text, effect_as_text};
use crate::cli::common::output::{Failure, Output, print_next};
use crate::cli::common::printable::in_line;
use crate::comparison::Compared;
use crate::tools::history::{Candidate, FunctionSummary, HistoryError, Replay, Span};

/// Compares the rest of a replay, or up to `max_differences`.
pub(super) fn run(
    mut replay: Replay,
    mut candidate: Candidate,
    span: &Span,
    max_differences: u64,
    output: Output,
) -> Result<(), Failure> {
    let (first, mut differences, mut earliest) = (replay.index().next(), 0, None);
    let mut refusal = None;
    while differences < max_differences {
        let mut progress = progress(span);
        let difference = match candidate.next_difference(&mut replay, &mut |it| progress(it.index())) {
            Err(error @ HistoryError::Refused { .. }) => {
                refusal = Some(error);
                break;
            }
            difference => difference?,
        };
        let Some(difference) = difference else { break };
        drop(progress);
        differences += 1;
        earliest.get_or_insert(difference.invocation.index);
        let json = as_json(&difference)?;
        if !print_next(if output.is_json() { records::line(&json) } else { as_text(&json) }) {
            break;
        }
    }
    let (last, is_complete, summary) = (replay.index(), replay.peek()?.is_none(), &candidate.summary);
    verify(replay, span)?;

    let calls: u64 = summary.values().map(|function| function.calls).sum();
    if calls == 0 {
        let absent = || Failure::absent("the range has no calls, so nothing was compared");
        return Err(refusal.map_or_else(absent, Failure::from));
    }
    let functions: Value = summary.iter().map(|(name, it)| (name, summary_as_json(it))).collect();
    let json = json!({ "summary": {
        "from": first.0, "to": last.0, "complete": is_complete, "calls": calls, "differences": differences,
        "functions": functions,
    } });
    let mut verdict = format!("{differences} of {calls} calls in entries {first} to {last} differ");
    if !is_complete && refusal.is_none() {
        verdict.push_str("; --max-differences ended the comparison there");
    }
    output.result(format_args!("{}\n{verdict}", table(summary)), &json);
    match (refusal, earliest) {
        (Some(refusal), _) => Err(refusal.into()),
        (None, Some(index)) => Err(Failure::different(format!("the builds differ, first at entry {index}")).shown()),
        (None, None) => Ok(()),
    }
}

fn as_json(Compared { invocation, old, new, .. }: &Compared) -> Result<Value, Failure> {
    let mut json = records::invocation(invocation);
    for (build, effect) in [("old", old), ("new", new)] {
        json.insert(build.to_owned(), records::effect(invocation, effect, &|_| true)?.into());
    }
    let mut json = Value::from(json);
    for (position, change) in old.changes(&|_| true)?.iter().enumerate() {
        if let Some(row) = change.after.as_ref().and_then(|row| new.converted(row)) {
            json["old"]["changes"][position]["converted"] = row;
        }
    }
    Ok(json)
}

fn as_text(json: &Value) -> String {
    let mut lines = vec![call_as_text(json)];
    for (build, other) in [("old", "new"), ("new", "old")] {
        // Only the beginning of each list is shown, so what both builds have done comes last.
        let mut effect = json[build].clone();
        for (name, _) in LISTS {
            let others: BTreeSet<_> = json[other][name].as_array().into_iter().flatten().map(gist).collect();
            if let Some(Value::Array(list)) = effect.get_mut(name) {
                list.sort_by_cached_key(|item| others.contains(&gist(item)));
            }
        }
        lines.push(format!("  {build}: {}", effect_as_text(&effect, "       ")));
    }
    lines.join("\n") + "\n"
}

/// What the builds must agree on about a change, an event or a request.
fn gist(item: &Value) -> String {
    let after = item.get("converted").unwrap_or(&item["after"]);
    let of_change = ["table", "key", "key_base64", "raw_key", "timer", "expires_ms_after", "session_after"];
    let others = ["stream", "data", "kind", "endpoint", "method", "path", "headers", "body"];
    json!([of_change.map(|name| &item[name]), others.map(|name| &item[name]), after]).to_string()
}

fn summary_as_json(summary: &FunctionSummary) -> Value {
    let FunctionSummary { calls, differences, partly_compared, old_fuel, new_fuel } = summary;
    json!({
        "calls": calls, "differences": differences, "partly_compared": partly_compared,
        "old_fuel": old_fuel, "new_fuel": new_fuel,
    })
}

fn table(summary: &BTreeMap<String, FunctionSummary>) -> String {
    let rows: Vec<_> = summary.iter().map(|(name, summary)| (in_line(name.as_bytes()), summary)).collect();
    let width = rows.iter().map(|(name, _)| name.chars().count()).fold("function".len(), usize::max);
    let mut text = format!(
        "{:width$} {:>10} {:>10} {:>14} {:>14}",
        "function", "calls", "differ", "old fuel/call", "new fuel/call"
    );
    for (name, &FunctionSummary { calls, differences, partly_compared, old_fuel, new_fuel }) in rows {
        text +=
            &format!("\n{name:width$} {calls:>10} {differences:>10} {:>14} {:>14}", old_fuel / calls, new_fuel / calls);
        if old_fuel > 0 {
            text += &format!("  {:+.1}%", (new_fuel as f64 / old_fuel as f64 - 1.0) * 100.0);
        }
        if partly_compared > 0 {
            text += &format!("  {partly_compared} wrote a field or a table that only one build has");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_that_differs_is_shown_among_many_equal_ones() {
        let build = |last: u64| {
            let change = |key: u64| json!({ "table": "t", "key": key, "after": if key == 30 { last } else { 0 } });
            json!({ "outcome": { "result": null }, "changes": (1..=30).map(change).collect::<Value>() })
        };
        let text = as_text(&json!({ "old": build(7), "new": build(8) }));
        assert!(text.contains("t 30: null -> 7") && text.contains("t 30: null -> 8"), "{text}");
    }

    #[test]
    fn so_are_the_event_and_the_request_that_differ() {
        let build = |last: u64| {
            let value = |position: u64| if position == 30 { last } else { 0 };
            let event = |position| json!({ "stream": "s", "data": value(position) });
            let request = |position| json!({ "id": last + position, "kind": "k", "endpoint": "e", "method": "PUT", "path": value(position) });
            json!({ "events": (1..=30).map(event).collect::<Value>(), "requests": (1..=30).map(request).collect::<Value>() })
        };
        let text = as_text(&json!({ "old": build(7), "new": build(108) }));
        assert!(text.contains("event in s: 7") && text.contains("request k to e: PUT 108"), "{text}");
    }
}
