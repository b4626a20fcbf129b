use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::de::DeserializeOwned;

use super::*;
use crate::codec;
use crate::server::node::rpc::quota::Quotas;

/// Each row says how a node, an administrator and a client are admitted, how a request completes, and which requests
/// those are. A request is `free` if it needs no permit.
const TABLE: &str = "
    permit permit permit  awaited      Write WriteOnce Query Session Live Status Report Members Interface Signatures
    permit permit permit  awaited      Transfer Delete
    free   free   free    awaited      Numbered
    free   free   denied  awaited      OnBehalfOf WithClaims
    denied permit permit  awaited      ChangeMembers Access SetAccess Settings Timers ChangeTimer ReadData WriteData
    denied permit permit  awaited      Backup Logs
    denied permit denied  awaited      Create Restore Upgrade ForcedDelete
    denied permit denied  cancellable  Canary

    free   free   free    retryable    extension/Locate extension/Ping
    permit permit permit  retryable    extension/Survey
    free   denied denied  retryable    extension/Deletions
    permit denied denied  retryable    extension/SampledQueries
    permit permit denied  awaited      extension/ReviewArchives
    denied permit permit  awaited      extension/LastId
    denied permit permit  retryable    extension/Archive
    denied permit permit  awaited      extension/Import extension/RotateSeed extension/RotateSeedOnly
    denied permit permit  cancellable  extension/HandOver
    denied permit permit  retryable    extension/BeginErasure extension/TrimLog extension/Component
    denied permit denied  awaited      extension/Restore extension/UpgradeFrom extension/ForcedWrite
    denied permit denied  awaited      extension/DeleteLeftovers extension/RestoreWithOptions
    denied permit denied  cancellable  extension/TryUpgrade extension/TryUpgradeAndCalls

    denied permit permit  retryable    events/Streams events/Read
    denied permit permit  awaited      events/Webhook events/Status events/Change events/Retry events/PendingWork
    denied permit permit  awaited      events/BlockingEvents events/SkipEvent events/MovePush

    free   permit permit  retryable    fleet/Nodes fleet/Find
    free   denied denied  retryable    fleet/Poll fleet/ExtendedPoll fleet/Admission
    free   denied denied  awaited      fleet/PinLeader fleet/Relayed
    denied permit denied  awaited      fleet/Mark fleet/StepDown fleet/CreateSkippingSilent fleet/RestoreSkippingSilent
    denied permit permit  awaited      fleet/OfferRelay fleet/Relay
";

#[test]
fn every_request_has_the_expected_policy() {
    let mut expected = BTreeMap::new();
    for line in TABLE.lines() {
        let mut words = line.split_whitespace();
        let row: Vec<_> = words.by_ref().take(4).collect();
        expected.extend(words.map(|request| (request, row.clone())));
    }

    let roles = [Role::Node("a:1".parse().unwrap()), Role::Admin("root".to_owned()), Role::Client("ann".to_owned())];
    let quota = Quotas::default().of(&roles[0]);
    let mut permits = quota.permits();
    while permits.acquire() {}

    for (request, policy) in policies() {
        let mut row: Vec<_> = roles.iter().map(|role| admission(policy, role, &quota)).collect();
        row.push(completion(policy));
        assert_eq!(Some(row), expected.remove(request.as_str()), "{request}");
    }
    assert!(expected.is_empty(), "there are no such requests: {expected:?}");
}

#[test]
fn a_request_holds_its_charge_until_it_ends() {
    let client = Role::anonymous();
    let locate = ExtensionRequest::Locate { peer: String::new(), known: None, wait_ms: 0 };
    for policy in [Request::Status.policy(), locate.policy()] {
        let quota = Quotas::default().of(&client);
        let mut held: Vec<_> = (0..1 << 20).map_while(|_| policy.admit(&client, &quota).ok()).collect();
        assert_eq!(policy.admit(&client, &quota).err(), Some(RequestError::Overloaded));

        held.pop();
        assert!(policy.admit(&client, &quota).is_ok());
    }
}

fn admission(policy: Policy, role: &Role, exhausted: &Arc<Quota>) -> &'static str {
    match policy.admit(role, exhausted) {
        Ok(_) => "free",
        Err(RequestError::Overloaded) => "permit",
        Err(RequestError::PermissionDenied { .. }) => "denied",
        Err(error) => panic!("{error}"),
    }
}

fn completion(policy: Policy) -> &'static str {
    match (policy.is_cancellable(), policy.is_retryable()) {
        (false, false) => "awaited",
        (true, false) => "cancellable",
        (true, true) => "retryable",
        (false, true) => panic!("a request that its client retries must end"),
    }
}

/// The policy of each request, by its name in the table.
fn policies() -> BTreeMap<String, Policy> {
    let mut policies = BTreeMap::new();
    for (name, request) in variants::<Request>() {
        policies.insert(name, request.policy());
    }
    policies.insert("ForcedDelete".to_owned(), Request::Delete { peer: String::new(), is_forced: true }.policy());

    for (name, request) in variants::<ExtensionRequest>() {
        if !matches!(request, ExtensionRequest::Events { .. } | ExtensionRequest::Fleet(_)) {
            policies.insert(format!("extension/{name}"), request.policy());
        }
    }
    for (name, request) in variants() {
        let request = ExtensionRequest::Events { peer: String::new(), principal: None, request, timeout_ms: 0 };
        policies.insert(format!("events/{name}"), request.policy());
    }
    for (name, request) in variants() {
        policies.insert(format!("fleet/{name}"), ExtensionRequest::Fleet(request).policy());
    }
    policies
}

/// Decodes a value of each variant from its tag and zeros, so that a new request is tested too.
fn variants<T: DeserializeOwned + Debug>() -> BTreeMap<String, T> {
    let mut variants = BTreeMap::new();
    for tag in 0..128 {
        let decode = |first: &[u8]| codec::decode_prefix::<T>(&[&[tag], first, &[0; 256]].concat());
        // A node's address cannot be empty.
        let value = match decode(&[]).or_else(|_| decode(&codec::encode(&"a:1"))) {
            Ok((value, _)) => value,
            Err(error) if error.to_string().contains(&format!("variant index 0 <= i < {tag}")) => break,
            Err(error) => panic!("the variant {tag} needs other fields: {error}"),
        };
        let name = format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        variants.insert(name, value);
    }
    variants
}
