//! Finds the sampled calls that the running build reads, and the next one does not, or replies to in another shape.
//!
//! A decoder can also skip a field, and then drops it in silence. So each field of a call in JSON is replaced with a value
//! that no type accepts. A build that still reads the call ignores that field.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::calls::{Subject, name_of};
use super::findings::TrialError;
use super::reply::ReplySummary;
use crate::machine::{Sample, SampleKind};

/// Maximum number of fields that are tried of one call.
const MAX_FIELDS: usize = 64;

/// The calls that a build reads.
pub(super) struct ReadCalls<'a> {
    calls: Vec<ReadCall<'a>>,
    /// The names of those that it could not be given whole.
    untried: BTreeSet<String>,
}

struct ReadCall<'a> {
    sample: &'a Sample,
    reply: ReplySummary,
    /// The fields that it reads, as JSON pointers. Each precedes those within it.
    fields: Vec<String>,
}

impl<'a> ReadCalls<'a> {
    /// This applies commands, so no answer of the instance counts afterwards.
    pub(super) fn of(subject: &mut Subject, samples: &'a [Sample]) -> Result<Self, TrialError> {
        let mut calls = Vec::new();
        let mut untried = BTreeSet::new();
        subject.renew_time();

        // Queries take longer, and have been repeated before.
        let (queries, commands): (Vec<_>, Vec<_>) = samples.iter().partition(|it| it.kind == SampleKind::Query);
        for sample in commands.into_iter().chain(queries) {
            let reply = match subject.call(sample, &sample.data)? {
                Some(reply) if is_read(&reply) => reply,
                Some(reply) if reply.malformation().is_some() => {
                    // If it is whole, it is a call of an earlier build.
                    untried.extend(sample.is_cut.then(|| name_of(sample)));
                    continue;
                }
                _ => {
                    untried.insert(name_of(sample));
                    continue;
                }
            };

            let mut pointers = Vec::new();
            add_fields(&serde_json::from_slice(&sample.data).unwrap_or_default(), "", &mut pointers);
            let mut fields = Vec::new();
            for pointer in pointers {
                match subject.call(sample, &poisoned(sample, &pointer))? {
                    Some(reply) => fields.extend(reply.malformation().map(|_| pointer)),
                    None => drop(untried.insert(name_of(sample))),
                }
            }
            calls.push(ReadCall { sample, reply, fields });
        }
        Ok(Self { calls, untried })
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.calls.iter().map(|call| name_of(call.sample)).collect()
    }

    /// Adds to `breaking` what another build does not read. Returns the names of the calls that it was not given.
    pub(super) fn check(
        &self,
        subject: &mut Subject,
        breaking: &mut BTreeSet<String>,
    ) -> Result<BTreeSet<String>, TrialError> {
        let mut untried = self.untried.clone();
        subject.renew_time();
        for ReadCall { sample, reply: former, fields } in &self.calls {
            let name = name_of(sample);
            let Some(reply) = subject.call(sample, &sample.data)? else {
                untried.insert(name);
                continue;
            };
            if let Some(reason) = reply.malformation().or(reply.crash()) {
                // The samples of one operation differ in the position of the error.
                let problem = format!("{name}: the new build fails on it");
                if !breaking.iter().any(|known| known.starts_with(&problem)) {
                    breaking.insert(format!("{problem}: {reason}"));
                }
                continue;
            }

            // Another next key can get a command refused, and the answers to queries are compared with more care.
            if sample.kind != SampleKind::Query && former.is_json() && reply.is_json() {
                breaking.extend(former.change_of_shape(&reply).map(|change| format!("{name}: {change}")));
            }

            let mut ignored: Option<&String> = None;
            for pointer in fields {
                let is_within_ignored = ignored.is_some_and(|outer| pointer.starts_with(&format!("{outer}/")));
                if is_within_ignored {
                    continue;
                }

                let reply = subject.call(sample, &poisoned(sample, pointer))?;
                untried.extend(reply.is_none().then(|| name.clone()));
                if reply.as_ref().is_some_and(is_read) {
                    ignored = Some(pointer);
                    let field = pointer[1..].replace('/', ".");
                    breaking.insert(format!("{name}: the new build ignores its field {field}"));
                }
            }
        }
        Ok(untried)
    }
}

fn is_read(reply: &ReplySummary) -> bool {
    reply.malformation().is_none() && reply.crash().is_none()
}

/// Lists the fields that have a value. The first item of a list stands for all.
fn add_fields(json: &Json, pointer: &str, pointers: &mut Vec<String>) {
    match json {
        Json::Object(fields) => {
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
                if pointers.len() < MAX_FIELDS {
                    let pointer = format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
                    pointers.push(pointer.clone());
                    add_fields(value, &pointer, pointers);
                }
            }
        }
        Json::Array(items) => {
            // The items of a tuple differ, and any of them can be a record.
            let first = items.iter().enumerate().find(|(_, item)| item.is_object() || item.is_array());
            first.into_iter().for_each(|(at, item)| add_fields(item, &format!("{pointer}/{at}"), pointers));
        }
        _ => {}
    }
}

/// Returns a call in which a field has a value that only `serde_json::Value` accepts.
fn poisoned(sample: &Sample, pointer: &str) -> Bytes {
    let mut json: Json = serde_json::from_slice(&sample.data).unwrap_or_default();
    if let Some(field) = json.pointer_mut(pointer) {
        *field = json!([{ "": [0.5] }, "\0", [true], null]);
    }
    json.to_string().into()
}
