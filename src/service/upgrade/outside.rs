//! The part of a report that is about streams, requests and webhooks. No replica acts on it: `machine::events` decides
//! which streams continue, and pending requests and webhooks follow the rules for timers.

use super::leftovers;
use super::plan::Plan;
use crate::description::{Description, Table, TimerKind};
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

        self.report_streams(state, old, new, level)?;
        self.changes.extend(new.timers.iter().filter_map(|kind| new_route(kind_of(old, &kind.name), kind)));
        for kind in old.timers.iter().filter(|kind| kind.is_set_by_host()) {
            self.report_former_kind(state, kind, kind_of(new, &kind.name))?;
        }
        Ok(())
    }

    fn report_streams(
        &mut self,
        state: &State,
        old: &Description,
        new: &Description,
        level: FeatureLevel,
    ) -> Result<(), StoreError> {
        for (name, readers) in new.readers() {
            let Some((_, former_readers)) = old.readers().find(|(former, _)| *former == name) else {
                self.changes.push(format!("the stream {name} is new, and is read by {readers}"));
                continue;
            };
            if former_readers != readers {
                self.changes.push(format!(
                    "the stream {name} was read by {former_readers}, and will be by {readers}, with the events that \
                     it keeps"
                ));
            }
            if old.format_of(name) != new.format_of(name) {
                self.changes.push(self.new_format(state, name, [old.table(name), new.table(name)], level)?);
            }
        }

        let gone = old.readers().filter(|(name, _)| new.readers().all(|(kept, _)| kept != *name));
        let removal = |(name, _)| format!("the stream {name} is removed: its events are deleted, and its pushes stop");
        self.changes.extend(gone.map(removal));
        Ok(())
    }

    /// Says what happens to a stream whose format changes. `tables` has its old and its new table, if any.
    fn new_format(
        &self,
        state: &State,
        name: &str,
        tables: [Option<&Table>; 2],
        level: FeatureLevel,
    ) -> Result<String, StoreError> {
        let continues = format!("new events of the stream {name} have another type, and earlier ones keep theirs");
        let anew = format!("the stream {name} begins anew");
        let gap = "its consumers and pushes get the earlier events, and must then start again";
        Ok(match tables {
            [None, None] => continues,
            _ if level < FeatureLevel::KEPT_EVENTS => {
                format!("{anew}: its events are deleted, its consumers must start again, and its pushes stop")
            }
            [Some(old), Some(new)] if old.exports_like(new) => continues,
            [Some(_), Some(_)] if !leftovers::has_rows(state, name)? => {
                if self.migrates() {
                    format!("{anew} if a migration fills its table: {gap}")
                } else {
                    continues
                }
            }
            _ => format!("{anew}: {gap}"),
        })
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
