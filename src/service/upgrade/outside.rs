//! The part of a report that is about streams, requests and webhooks. No replica acts on it: `machine::events` decides
//! which streams continue, and pending requests and webhooks follow the rules for timers.

use super::leftovers;
use super::plan::Plan;
use crate::description::{Description, TimerKind};
use crate::feature_level::FeatureLevel;
use crate::service::state::layout::TIMER;
use crate::service::{State, StoreError};

impl Plan<'_> {
    pub(super) fn report_outside(&mut self, state: &State, level: FeatureLevel) -> Result<(), StoreError> {
        let nothing = Description::default();
        let (old, new) = (self.old.unwrap_or(&nothing), self.target.description.unwrap_or(&nothing));
        let needs = FeatureLevel::EVENTS;
        if level < needs && new.has_events_or_calls() {
            self.refusals.push(format!(
                "streams, requests and webhooks need feature level {needs}, and the cluster has {level}: upgrade zraft \
                 on all its nodes, and remove the setting feature_level"
            ));
        }

        self.report_streams(old, new);
        self.changes.extend(new.timers.iter().filter_map(|kind| new_route(kind_of(old, &kind.name), kind)));
        for kind in old.timers.iter().filter(|kind| kind.is_set_by_host()) {
            self.report_former_kind(state, kind, kind_of(new, &kind.name))?;
        }
        Ok(())
    }

    fn report_streams(&mut self, old: &Description, new: &Description) {
        for (name, readers) in new.readers() {
            let Some((_, former_readers)) = old.readers().find(|(former, _)| *former == name) else {
                self.changes.push(format!("the stream {name} is new, and is read by {readers}"));
                continue;
            };
            if former_readers != readers {
                self.changes.push(format!("the stream {name} was read by {former_readers}, and will be by {readers}"));
            }
            if old.format_of(name) != new.format_of(name) {
                self.changes.push(if old.table(name).or(new.table(name)).is_some() {
                    format!("the stream {name} begins anew: its consumers must start again, and its pushes stop")
                } else {
                    format!("new events of the stream {name} have another type, and earlier ones keep theirs")
                });
            }
        }

        let gone = old.readers().filter(|(name, _)| new.readers().all(|(kept, _)| kept != *name));
        let removal = |(name, _)| format!("the stream {name} is removed: its events are deleted, and its pushes stop");
        self.changes.extend(gone.map(removal));
    }

    /// Says what happens to a kind of request or webhook, and to those that wait for their handler.
    fn report_former_kind(
        &mut self,
        state: &State,
        old: &TimerKind,
        new: Option<&TimerKind>,
    ) -> Result<(), StoreError> {
        let name = &old.name;
        let (what, stays) = match old.endpoint {
            Some(_) => ("requests", new.is_some_and(|new| new.endpoint.is_some())),
            None => ("webhooks", new.is_some_and(|new| new.webhook.is_some())),
        };
        if !stays {
            self.changes.push(format!("the service no longer has {what} of the kind {name}"));
        }

        let Some(pending) = leftovers::group(state, TIMER, name)? else { return Ok(()) };
        let fate = match (new, &old.endpoint) {
            _ if self.target.drop.contains(name) && (new.is_none() || self.cleared_timers.contains(&pending.range)) => {
                "are deleted, and their handlers never run".to_owned()
            }
            _ if !stays => format!("are the timers of the kind {name}"),
            (Some(new), Some(endpoint)) if new.endpoint != old.endpoint => {
                format!("still go to the endpoint {endpoint}")
            }
            _ => return Ok(()),
        };
        self.changes.push(format!("the pending {what} of the kind {name} {fate}"));
        Ok(())
    }
}

fn kind_of<'a>(description: &'a Description, name: &str) -> Option<&'a TimerKind> {
    description.timers.iter().find(|kind| kind.name == name)
}

/// Names the setting that the nodes need for a kind of request or webhook, if it is another than before.
fn new_route(old: Option<&TimerKind>, new: &TimerKind) -> Option<String> {
    let name = &new.name;
    if let Some(endpoint) = &new.endpoint {
        let is_new = old.is_none_or(|old| old.endpoint != new.endpoint);
        return is_new.then(|| format!("requests of the kind {name} need [endpoints.{endpoint}] on the nodes"));
    }
    let secret = &new.webhook.as_ref()?.secret;
    let is_new = old.and_then(|old| old.webhook.as_ref()).is_none_or(|old| old.secret != *secret);
    is_new.then(|| format!("webhooks of the kind {name} need [webhooks.{secret}] on the nodes"))
}
