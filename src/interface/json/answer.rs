//! Converts an encoded answer to JSON text, without building its values.

use serde::ser::{Error as _, SerializeSeq as _};
use serde::{Serialize, Serializer};

use super::text::to_text;
use crate::interface::encoding::Decoder;
use crate::interface::{Function, Type, ValueError};

/// The JSON text of a function's result, or of the error that it has returned.
pub(crate) type AnswerText = Result<String, String>;

impl Function {
    /// Like [`answer_to_json`](Self::answer_to_json), as text of at most `max_bytes`.
    pub(crate) fn answer_to_text(&self, answer: &[u8], max_bytes: usize) -> Result<AnswerText, ValueError> {
        let mut decoder = Decoder::new(answer);
        if let Some(ty) = &self.result {
            decoder.skip(ty, 1)?;
        }
        decoder.end()?;

        let text = |ty: Option<&Type>, bytes| to_text(&ty.map(|ty| Encoded::new(ty, bytes)), max_bytes);
        match (&self.result, answer) {
            (Some(Type::Result { ok, .. }), [0, value @ ..]) => text(ok.as_deref(), value).map(Ok),
            (Some(Type::Result { err, .. }), [1, value @ ..]) => text(err.as_deref(), value).map(Err),
            (ty, _) => text(ty.as_ref(), answer).map(Ok),
        }
    }
}

/// The value at the start of `bytes`, which have been checked against its type.
struct Encoded<'a> {
    ty: &'a Type,
    bytes: &'a [u8],
    /// Whether the value is directly inside an option, where `null` is already taken.
    is_optional: bool,
}

impl<'a> Encoded<'a> {
    fn new(ty: &'a Type, bytes: &'a [u8]) -> Self {
        Self { ty, bytes, is_optional: false }
    }

    /// Takes the next value from a decoder.
    fn take(ty: &'a Type, decoder: &mut Decoder<'a>) -> Result<Self, ValueError> {
        let value = Self::new(ty, decoder.rest());
        decoder.skip(ty, 1)?;
        Ok(value)
    }
}

impl Serialize for Encoded<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let invalid = |error: ValueError| S::Error::custom(error);
        let mut decoder = Decoder::new(self.bytes);
        match self.ty {
            Type::String => out.serialize_str(decoder.text().map_err(invalid)?),
            Type::List(element) if **element != Type::U8 => {
                let count = decoder.varint().map_err(invalid)?;
                array((0..count).map(|_| &**element), decoder, out)
            }
            Type::Tuple(items) => array(items.iter(), decoder, out),
            Type::Option(ty) => {
                let is_some = decoder.bit().map_err(invalid)?;
                let value = is_some.then(|| Encoded { ty, bytes: decoder.rest(), is_optional: true });
                if self.is_optional { out.collect_seq(value) } else { value.serialize(out) }
            }
            Type::Result { ok, err } => {
                let (name, ty) = if decoder.bit().map_err(invalid)? { ("err", err) } else { ("ok", ok) };
                out.collect_map([(name, ty.as_deref().map(|ty| Encoded::new(ty, decoder.rest())))])
            }
            Type::Record { fields, .. } => {
                let mut members = Vec::with_capacity(fields.len());
                for (name, ty) in fields {
                    members.push((name, Encoded::take(ty, &mut decoder).map_err(invalid)?));
                }
                members.sort_unstable_by_key(|(name, _)| *name);
                out.collect_map(members)
            }
            Type::Variant { cases, .. } => match &cases[decoder.case(cases.len()).map_err(invalid)? as usize] {
                (name, Some(ty)) => out.collect_map([(name, Encoded::new(ty, decoder.rest()))]),
                (name, None) => out.serialize_str(name),
            },
            leaf => decoder.value(leaf, 1).and_then(|value| leaf.to_json(&value)).map_err(invalid)?.serialize(out),
        }
    }
}

fn array<'a, S: Serializer>(
    types: impl Iterator<Item = &'a Type>,
    mut decoder: Decoder<'a>,
    out: S,
) -> Result<S::Ok, S::Error> {
    let mut array = out.serialize_seq(None)?;
    for ty in types {
        array.serialize_element(&Encoded::take(ty, &mut decoder).map_err(S::Error::custom)?)?;
    }
    array.end()
}
