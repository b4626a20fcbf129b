//! Asks a replayed state a query.

use serde_json::{Value, json};

use super::records;
use crate::cli::common::connect::ActingAs;
use crate::cli::common::output::{Failure, bytes_as_json};
use crate::cli::using::call;
use crate::comparison::JsonAnswer;
use crate::interface::{Call, encode_arguments};
use crate::machine::{Caller, Fault, Kind, Machine};
use crate::protocol::CommandError;

/// Refuses a caller without a query, which would have no effect.
pub(super) fn check_caller(acting_as: &ActingAs, query: Option<&[String]>) -> Result<(), Failure> {
    if acting_as.is_other() && query.is_none() {
        return Err(Failure::usage("--user and --anonymous name the caller of --query"));
    }
    Ok(())
}

/// Returns an object with one of `result`, `error`, `refused` and `failed`. `words` are a function and its arguments, or
/// the request for a backend.
pub(super) fn ask(machine: &mut Machine, caller: &Caller, words: &[String]) -> Result<Value, Failure> {
    let (name, arguments) = words.split_first().expect("the flag needs a value");
    let at = machine.applied().index;
    let unanswered = |fault: Fault| Failure::failed(format!("the query failed at entry {at}: {fault}"));
    if machine.kind() == Kind::Backend {
        let answer = machine.undisturbed(|machine| machine.query_repeatably(caller, words.join(" ").as_bytes()));
        return Ok(match answer.flatten().map_err(unanswered)?.reply {
            Ok(reply) => json!({ "result": bytes_as_json(&reply) }),
            Err(reason) => json!({ "refused": reason }),
        });
    }
    let interface = machine.service().map(|service| service.interface().clone()).unwrap_or_default();
    let Some(function) = interface.find(name) else {
        let known = interface.functions.keys().cloned().collect::<Vec<_>>().join(", ");
        return Err(Failure::absent(format!("at entry {at}, the service has no function '{name}'; it has: {known}")));
    };
    let values = function.arguments_from_json(&call::parse(&interface, name, arguments.to_vec())?);
    let arguments =
        encode_arguments(&values.map_err(|error| Failure::usage(format!("{name} at entry {at}: {error}")))?);
    let request = Call { window: 1, function: name.clone(), digest: function.digest(), arguments }.encode();
    Ok(match machine.query_repeatably(caller, &request) {
        Ok(answer) => records::answer(JsonAnswer::of(function, &answer.reply.map_err(CommandError::Refused))),
        Err(fault @ Fault::Guest { .. }) => json!({ "failed": fault.to_string() }),
        Err(fault) => return Err(unanswered(fault)),
    })
}
