//! Runs one command or query of a service against a given state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::codec;
use crate::component::{BackendAnswer, BackendReply, Budget, Caller, Fault, Moment, ReadSet, Seed, Stream};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::interface::{CallRef, MAX_FUNCTION_NAME_BYTES, Value};
use crate::protocol::{HostRefusal, MAX_REPLY_BYTES};
use crate::service::call::authorization;
use crate::service::call::overlay::Writes;
use crate::service::{CallContext, Completed, Functions, Invocation, Returned, State, StoreError, Transaction};

/// A component, with the parameters that all its calls share.
#[derive(Clone)]
pub(in crate::service) struct Component {
    pub(in crate::service) functions: Arc<dyn Functions>,
    /// The digest of the type of each function.
    pub(in crate::service) digests: Arc<BTreeMap<String, u64>>,
    pub(in crate::service) description: Option<Arc<Description>>,
    /// Those of tables come last.
    pub(in crate::service) streams: Arc<[Stream]>,
    pub(in crate::service) config: Bytes,
    pub(in crate::service) max_state_bytes: u64,
    pub(in crate::service) level: FeatureLevel,
    pub(in crate::service) seed: Option<Seed>,
    /// The budget of the current entry.
    pub(in crate::service) budget: Budget,
}

/// The result of a command.
pub(in crate::service) struct Called {
    pub(in crate::service) reply: BackendReply,
    /// `None` if the command failed.
    pub(in crate::service) writes: Option<Writes>,
    pub(in crate::service) fuel: u64,
}

/// The answer to a query of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewAnswer {
    /// The reply for the client.
    pub reply: BackendReply,
    /// What the reply depends on.
    pub reads: ReadSet,
}

impl ViewAnswer {
    /// Reduces the read set to the keys that a session's trigger can watch.
    #[must_use]
    pub fn into_answer(self) -> BackendAnswer {
        BackendAnswer { reply: self.reply, watched: self.reads.into_trigger_keys() }
    }
}

impl Component {
    /// Begins the transaction of a command. For an ephemeral command, `owner` is the session that owns what it writes.
    pub(in crate::service) fn command(
        &self,
        state: &State,
        at: Moment,
        caller: Caller,
        owner: Option<u64>,
    ) -> Box<Transaction> {
        Transaction::command(state.clone(), self.context(at, caller, self.seed), owner, self.max_state_bytes)
            .described(self.description.clone())
    }

    /// Decodes the data of a command and runs the call.
    pub(in crate::service) fn call(&self, data: &Bytes, mut transaction: Box<Transaction>) -> Result<Called, Fault> {
        let (function, arguments) = match decode(self, data, &mut transaction) {
            Ok(call) => call,
            Err(reason) => return Ok(Called { reply: Err(reason), writes: None, fuel: 0 }),
        };
        let completed = self.functions.run(Invocation::Call { function, arguments }, transaction, self.budget)?;
        let fuel = completed.fuel;
        let (reply, transaction) = answer(completed)?;
        Ok(match transaction.map(written).transpose()?.transpose() {
            Ok(writes) => Called { reply, writes, fuel },
            Err(reason) => Called { reply: Err(reason), writes: None, fuel },
        })
    }

    /// Answers a query.
    pub(in crate::service) fn query(
        &self,
        state: &State,
        at: Moment,
        caller: Caller,
        request: &Bytes,
        nonce: Option<Seed>,
    ) -> Result<ViewAnswer, Fault> {
        let mut transaction =
            Transaction::query(state.clone(), self.context(at, caller, nonce)).described(self.description.clone());
        let (function, arguments) = match decode(self, request, &mut transaction) {
            Ok(call) => call,
            Err(reason) => {
                // Another caller must not share a refusal that is about this one.
                let caller = HostRefusal::decode(&reason).is_some_and(HostRefusal::is_about_caller);
                return Ok(ViewAnswer { reply: Err(reason), reads: ReadSet { caller, ..ReadSet::default() } });
            }
        };

        let completed =
            self.functions.run(Invocation::Call { function, arguments }, transaction, Budget::Configured)?;
        let reads = completed.transaction.reads().clone();
        let (reply, transaction) = answer(completed)?;
        let failure = transaction.map(written).transpose()?.and_then(Result::err);
        Ok(ViewAnswer { reply: failure.map_or(reply, Err), reads })
    }

    fn context(&self, at: Moment, caller: Caller, seed: Option<Seed>) -> CallContext {
        CallContext { at, caller, config: self.config.clone(), level: self.level, seed }
    }
}

/// Decodes a call, and checks that the function exists, that its rule allows the call, and that the arguments have the
/// right types. Errors are deterministic.
fn decode<'a>(
    component: &Component,
    data: &'a Bytes,
    transaction: &mut Transaction,
) -> Result<(&'a str, Vec<Value>), String> {
    let CallRef { window, function, digest, arguments } =
        CallRef::decode(data).map_err(|error| HostRefusal::NotACall { error: &error.to_string() }.encode())?;
    if window != 1 {
        return Err(format!("{window} calls cannot share an instance: each has its own"));
    }
    if function.len() > MAX_FUNCTION_NAME_BYTES {
        return Err(format!("the name of a function may have {MAX_FUNCTION_NAME_BYTES} bytes"));
    }

    let interface = component.functions.interface();
    let Some(known) = interface.functions.get(function) else {
        return Err(HostRefusal::NoSuchFunction { name: function }.encode());
    };
    authorization::admit(interface, function, transaction)?;

    if component.digests.get(function) != Some(&digest) {
        return Err(HostRefusal::InterfaceChanged.encode());
    }
    let arguments =
        known.decode_arguments(arguments).map_err(|error| format!("the arguments of \"{function}\": {error}"))?;
    Ok((function, arguments))
}

/// Returns the reply of a completed call, and its transaction unless it must be rolled back.
fn answer(completed: Completed) -> Result<(BackendReply, Option<Box<Transaction>>), Fault> {
    let Completed { transaction, result, .. } = completed;
    if let Some(StoreError::Host(reason)) = transaction.failure() {
        return Err(Fault::Host(reason.clone()));
    }
    let value = match result {
        Ok(Returned::Value(value)) => value,
        Ok(_) => return Err(Fault::Host("a function has returned the result of another export".to_owned())),
        Err(reason) => return Ok((Err(reason), None)),
    };

    let reply = value.as_ref().map_or_else(Vec::new, |value| codec::build(|reply| value.encode(reply)));
    if reply.len() > MAX_REPLY_BYTES {
        return Ok((Err(format!("the result exceeds {} MiB: return it in parts", MAX_REPLY_BYTES >> 20)), None));
    }

    // An error that the function returns is a reply, but it rolls the call back.
    let is_error = matches!(value, Some(Value::Result(Err(_))));
    Ok((Ok(reply.into()), (!is_error).then_some(transaction)))
}

/// Returns the writes of a transaction, or the reason to roll it back.
pub(in crate::service) fn written(transaction: Box<Transaction>) -> Result<Result<Writes, String>, Fault> {
    match transaction.into_writes() {
        Ok(writes) => Ok(Ok(writes)),
        Err(StoreError::Refused(reason)) => Ok(Err(reason)),
        Err(StoreError::Host(reason)) => Err(Fault::Host(reason)),
    }
}
