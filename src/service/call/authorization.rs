//! Decides who may call a function, and how, by the rules in the service's description.

use crate::access::{Callers, Claims, FunctionKind, FunctionRule};
use crate::component::{Caller, CallerKind};
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::protocol::HostRefusal;
use crate::service::Transaction;

/// Checks whether a caller may call a function of the interface. Returns the refusal if not.
pub(in crate::service) fn check_caller(
    interface: &Interface,
    function: &str,
    caller: &Caller,
    level: FeatureLevel,
) -> Result<(), String> {
    // A service without a description cannot tell an anonymous caller from an administrator.
    let callers = rule(interface, function).map_or(&Callers::Users, |rule| &rule.callers);
    match caller.kind() {
        _ if admits(callers, caller, level) => Ok(()),
        CallerKind::Anonymous if *callers != Callers::Host => Err(HostRefusal::Unauthenticated.encode()),
        _ => Err(HostRefusal::Forbidden { callers: &callers.to_string() }.encode()),
    }
}

/// Whether the rule of a function or a stream admits a caller.
pub(crate) fn admits(callers: &Callers, caller: &Caller, level: FeatureLevel) -> bool {
    match (callers, caller.kind()) {
        (_, CallerKind::Host) | (Callers::Anybody, _) => true,
        (Callers::Host, _) | (_, CallerKind::Anonymous) | (Callers::Admins, CallerKind::User) => false,
        (_, CallerKind::Administrator) | (Callers::Users, CallerKind::User) => true,
        (Callers::Claim { name, values }, CallerKind::User) => {
            let is_set = |value: &str| {
                if level >= FeatureLevel::CLAIM_VALUES {
                    Claims::is_set(value)
                } else {
                    !["", "false"].contains(&value)
                }
            };
            caller.claims.values(name).iter().any(|value| values.contains(value) || values.is_empty() && is_set(value))
        }
    }
}

/// Checks a call against the rule of its function, and keeps a query that runs as a command from writing.
pub(in crate::service) fn admit(
    interface: &Interface,
    function: &str,
    transaction: &mut Transaction,
) -> Result<(), String> {
    let context = transaction.context();
    check_caller(interface, function, &context.caller, context.level)?;
    let Some(rule) = rule(interface, function) else { return Ok(()) };
    check_level(context.level)?;
    match rule.kind {
        FunctionKind::Query => transaction.forbid_writes(),
        FunctionKind::Command if transaction.is_read_only() => return Err(HostRefusal::QueryWrites.encode()),
        FunctionKind::Command if transaction.is_ephemeral() && !rule.ephemeral => {
            return Err(HostRefusal::NotEphemeral.encode());
        }
        FunctionKind::Command => {}
    }
    Ok(())
}

/// Checks whether a cluster at this level can run a service with a description.
pub(in crate::service) fn check_level(level: FeatureLevel) -> Result<(), String> {
    let needs = FeatureLevel::DESCRIPTIONS;
    if level >= needs {
        return Ok(());
    }
    Err(format!(
        "a service with a description needs feature level {needs}, and the cluster has {level}: upgrade zraft on all \
         its nodes, and remove the setting feature_level"
    ))
}

fn rule<'a>(interface: &'a Interface, function: &str) -> Option<&'a FunctionRule> {
    interface.rules.as_ref()?.functions.get(function)
}
