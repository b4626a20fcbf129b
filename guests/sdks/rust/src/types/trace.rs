//! Derives the [`Type`] of a row from its implementations of serde's traits.
//!
//! [`explore`] finds what the type reads. This module passes samples through the type and the encoder to see what it
//! writes, which tells names from aliases and reveals defaults. A part that is written differently from how it is read
//! becomes [`Type::Any`]. If a required field rejects all samples, nothing can be written, and no defaults are found.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::explore::{Member, Node, Parts, explore};
use super::place::{Place, Step};
use super::probe::{Finding, Probe};
use super::value::{Typed, Value};
use super::{Field, Type};
use crate::described;

/// Returns the type of the values that the encoder writes for a `T`.
pub(crate) fn type_of<T: Serialize + DeserializeOwned>() -> Type {
    let root = Place::root::<T>();
    resolve(&root, &explore(&root, &[]))
}

fn resolve(place: &Place<'_>, node: &Node) -> Type {
    let part = |step, node: &Node| resolve(&place.part(step), node);
    let ty = match &node.parts {
        Parts::Leaf(ty) => Some(ty.clone()),
        Parts::NoValue => None,
        Parts::Option(value) => Some(Type::Option(Box::new(part(Step::Some, value)))),
        Parts::List(item) => Some(Type::List(Box::new(part(Step::only_item(), item)))),
        Parts::Map(key, value) => Some(Type::Map(
            Box::new(part(Step::Key { value: value.sample().unwrap_or(Value::Unit) }, key)),
            Box::new(part(Step::only_entry(key.sample().unwrap_or(Value::Unit)), value)),
        )),
        Parts::Tuple(items) => {
            let samples = |items: &[Node]| items.iter().map_while(Node::sample).collect();
            let step = |at: usize| Step::Item { before: samples(&items[..at]), after: samples(&items[at + 1..]) };
            Some(Type::Tuple(items.iter().enumerate().map(|(at, item)| part(step(at), item)).collect()))
        }
        // An enum with `tag` and `content` reads like a record, but its content depends on its case.
        Parts::Record(members) if is_adjacently_tagged(members) && node.samples.is_empty() => None,
        Parts::Record(members) => record(place, node, members),
        Parts::Variant(members) => variant(place, members),
    };
    let written = node.sample().and_then(|sample| place.written(&sample));
    ty.filter(|ty| written.is_none_or(|written| written.fits(ty))).unwrap_or(Type::Any)
}

fn is_adjacently_tagged(members: &[Member]) -> bool {
    matches!(members, [tag, content] if matches!((&tag.node.parts, &content.node.parts), (Parts::Variant(_), Parts::Leaf(Type::Any))))
}

/// Leaves out aliases. Returns `None` if it is unknown which of a member's names is written.
fn without_aliases(members: &[Member], is_written: impl Fn(&Member) -> bool) -> Option<Vec<&Member>> {
    let has_aliases = |member: &Member| members.iter().filter(|other| other.is_same_as(member)).count() > 1;
    let kept: Vec<_> = members.iter().filter(|member| !has_aliases(member) || is_written(member)).collect();
    members.iter().all(|member| kept.iter().any(|other| other.is_same_as(member))).then_some(kept)
}

fn variant(place: &Place<'_>, members: &[Member]) -> Option<Type> {
    let is_written = |member: &Member| {
        let written = member.case_sample().and_then(|sample| place.written(&sample));
        written.as_ref().and_then(Value::case).is_some_and(|(name, _)| name == member.name)
    };
    let case = |member: &Member| match member.node.parts {
        Parts::NoValue => (member.name, None),
        _ => (member.name, Some(resolve(&place.part(Step::only_entry(member.name)), &member.node))),
    };
    Some(Type::Variant(without_aliases(members, is_written)?.into_iter().map(case).collect()))
}

fn record(place: &Place<'_>, node: &Node, members: &[Member]) -> Option<Type> {
    let written = node.sample().and_then(|sample| place.written(&sample));
    let is_written = |member: &Member| written.as_ref().is_some_and(|record| record.get(&member.name.into()).is_some());
    let members = without_aliases(members, is_written)?;
    let mut fields = Vec::new();
    for member in &members {
        let others = members.iter().filter(|other| other.name != member.name);
        let others = others.filter_map(|other| Some((other.name.into(), other.node.sample()?)));
        fields.push(field(place, member, others.collect())?);
    }
    // A field with `skip_deserializing` is written but never read, so no row needs it.
    if let Some(Value::Map(entries)) = written {
        for (key, value) in entries {
            if let Value::String(name) = key
                && fields.iter().all(|field| field.name != name)
            {
                let default = described::write(&Typed(&value, &Type::Any), &[]).ok();
                fields.push(Field { name: name.leak(), ty: Type::Any, default });
            }
        }
    }
    Some(Type::Record(fields))
}

/// Describes a field, given samples of the others. Returns `None` if rows can lack it and its default is unknown.
fn field(record: &Place<'_>, member: &Member, others: Vec<(Value, Value)>) -> Option<Field> {
    let (name, without) = (member.name, Value::Map(others.clone()));
    let step = || Step::Entry { key: name.into(), others: others.clone() };
    let ty = resolve(&record.part(step()), &member.node);
    let is_optional = matches!(ty, Type::Option(_));
    let Some(written) = record.written(&without) else {
        // The host assumes that a row can lack an option, but serde requires one in a newtype or with `with`.
        let is_required = matches!(record.probe(Probe::Check(without)), Finding::MissingField(lacks) if lacks == name);
        return Some(Field::new(name, if is_optional && is_required { Type::Any } else { ty }));
    };
    // With `skip_serializing_if` the default is not written. It is then the sample that is not written either.
    let is_skipped = |sample: &&Value| record.written(&step().wrap((*sample).clone())).as_ref() == Some(&written);
    let default = written.get(&name.into()).or_else(|| member.node.samples.iter().find(is_skipped))?;
    if is_optional && *default == Value::None {
        return Some(Field::new(name, ty));
    }
    let default = described::write(&Typed(default, &ty), &[]).ok()?;
    Some(Field { name, ty, default: Some(default) })
}
