//! Reads rows and the data of timers, including those that an earlier version of the type has written.

use rquickjs::Object;
use rquickjs::object::Property;

use super::error::{Error, Result};
use super::input::{Input, text};
use super::integer::Integer;
use super::row_format::tag;
use super::shape::{Case, Field, Shape};
use super::value;
use crate::native::Bytes;
use crate::state::{Value, context};

/// Maximum nesting of a value of type `any`, as in the host.
const MAX_DEPTH: usize = 100;

pub(super) fn decode(bytes: &[u8], shape: &Shape) -> Result<Value> {
    let mut reader = Reader { input: Input(bytes), names: Vec::new() };
    let value = reader.value(shape)?;
    reader.input.finish(value)
}

struct Reader<'a> {
    input: Input<'a>,
    names: Vec<&'a str>,
}

impl<'a> Reader<'a> {
    fn value(&mut self, shape: &Shape) -> Result<Value> {
        let tag = self.input.byte()?;
        self.tagged(tag, shape)
    }

    fn tagged(&mut self, tag: u8, shape: &Shape) -> Result<Value> {
        match (shape, tag) {
            (Shape::Integer(ty), _) => ty.make(self.integer(tag)?),
            (Shape::String, _) => value::make(self.text(tag)?),
            (Shape::Any, _)
            | (Shape::Bool, tag::FALSE | tag::TRUE)
            | (Shape::F32, tag::F32)
            | (Shape::F64, tag::F32 | tag::F64)
            | (Shape::Char, tag::CHAR)
            | (Shape::Unit, tag::UNIT)
            | (Shape::Option(_), tag::NONE) => self.any(tag, 0),
            (Shape::Option(inner), tag::SOME) => self.value(inner),
            // The field has become optional since.
            (Shape::Option(inner), _) => self.tagged(tag, inner),
            (Shape::Bytes, tag::BYTES | tag::PACKED) => value::make(Bytes(self.with_length()?.to_vec())),
            (Shape::Bytes, tag::SEQ) => {
                let byte = |this: &mut Self, tag, _| u8::try_from(this.unsigned(tag)?).map_err(|_| Error::malformed());
                value::make(Bytes(self.until_end(byte)?))
            }
            (Shape::List(item), tag::SEQ | tag::PACKED) => value::make(self.items(tag, |_| Some(item))?),
            (Shape::Tuple(shapes), tag::SEQ | tag::PACKED) => match self.items(tag, |at| shapes.get(at))? {
                items if items.len() == shapes.len() => value::make(items),
                _ => Err(Error::malformed()),
            },
            (Shape::Map(key, value), tag::MAP) => {
                value::make_map(self.until_end(|this, tag, _| Ok((this.tagged(tag, key)?, this.value(value)?)))?)
            }
            (Shape::Record(fields), tag::MAP) => self.record(fields),
            (Shape::Enum(cases), _) => value::make(self.case(tag, cases)?.tag.as_str()),
            (Shape::Variant(cases), _) => self.variant(tag, cases),
            _ => Err(Error::malformed()),
        }
    }

    fn items<'s>(&mut self, tag: u8, shape_at: impl Fn(usize) -> Option<&'s Shape>) -> Result<Vec<Value>> {
        let shape_at = |at| shape_at(at).ok_or_else(Error::malformed);
        if tag == tag::PACKED {
            let bytes = self.with_length()?.iter().enumerate();
            return bytes.map(|(at, byte)| decode(&[tag::U8, *byte], shape_at(at)?)).collect();
        }
        self.until_end(|this, tag, at| this.tagged(tag, shape_at(at)?).map_err(|error| error.in_item(at)))
    }

    fn record(&mut self, fields: &[Field]) -> Result<Value> {
        let mut members = vec![None; fields.len()];
        self.until_end(|this, tag, _| {
            let name = this.text(tag)?;
            match fields.iter().zip(&mut members).find(|(field, _)| field.stored == name) {
                Some((field, member)) => {
                    *member = Some(this.value(&field.shape).map_err(|error| error.in_field(&field.property))?);
                }
                // An upgrade has dropped the field.
                None => drop(this.value(&Shape::Any)?),
            }
            Ok(())
        })?;
        let mut members = members.into_iter();
        value::make_record(fields, |field| match (members.next().flatten(), &field.fallback) {
            (Some(member), _) => Ok(member),
            (None, Some(fallback)) => decode(fallback, &field.shape),
            (None, None) => Err(Error::new("the stored row lacks this field")),
        })
    }

    fn variant(&mut self, tag: u8, cases: &[Case]) -> Result<Value> {
        let has_value = tag == tag::MAP;
        let name_tag = if has_value { self.input.byte()? } else { tag };
        let case = self.case(name_tag, cases)?;
        let value = case.shape.as_ref().filter(|_| has_value).map(|shape| self.value(shape)).transpose()?;
        if has_value != case.shape.is_some() || has_value && self.input.byte()? != tag::END {
            return Err(Error::malformed());
        }
        value::make_variant(case, value)
    }

    fn case<'c>(&mut self, tag: u8, cases: &'c [Case]) -> Result<&'c Case> {
        let name = self.text(tag)?;
        cases.iter().find(|case| case.stored == name).ok_or_else(Error::malformed)
    }

    fn any(&mut self, tag: u8, depth: usize) -> Result<Value> {
        let next = |this: &mut Self| this.input.byte().and_then(|tag| this.any(tag, depth + 1));
        match tag {
            _ if depth > MAX_DEPTH => Err(Error::malformed()),
            tag::UNIT | tag::NONE => Ok(value::null()),
            tag::SOME => next(self),
            tag::FALSE | tag::TRUE => value::make(tag == tag::TRUE),
            tag::F32 => Ok(value::make_float(f32::from_le_bytes(self.input.array()?).into())),
            tag::F64 => Ok(value::make_float(f64::from_le_bytes(self.input.array()?))),
            tag::CHAR => value::make_char(u32::from_le_bytes(self.input.array()?)),
            tag::STR | tag::NEW_NAME | tag::NAME => value::make(self.text(tag)?),
            tag::BYTES => value::make(Bytes(self.with_length()?.to_vec())),
            tag::PACKED => value::make(self.with_length()?.to_vec()),
            tag::SEQ => value::make(self.until_end(|this, tag, _| this.any(tag, depth + 1))?),
            tag::MAP => object_or_map(self.until_end(|this, tag, _| Ok((this.any(tag, depth + 1)?, next(this)?)))?),
            _ => self.integer(tag).and_then(|integer| integer.to_number().map_or_else(|| integer.to_bigint(), Ok)),
        }
    }

    /// Reads the items of a list or a map. `item` gets the tag and the position of each.
    fn until_end<T>(&mut self, mut item: impl FnMut(&mut Self, u8, usize) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        loop {
            match self.input.byte()? {
                tag::END => return Ok(items),
                tag => items.push(item(self, tag, items.len())?),
            }
        }
    }

    fn integer(&mut self, tag: u8) -> Result<Integer> {
        match tag {
            tag::I64 => Ok(Integer::signed(i64::from_le_bytes(self.input.array()?).into())),
            tag::I128 => Ok(Integer::signed(i128::from_le_bytes(self.input.array()?))),
            _ => self.unsigned(tag).map(Integer::Unsigned),
        }
    }

    fn unsigned(&mut self, tag: u8) -> Result<u128> {
        match tag {
            tag::SMALL.. => Ok((tag - tag::SMALL).into()),
            tag::U8..=tag::U128 => {
                let bytes = self.input.take(1 << (tag - tag::U8))?;
                Ok(bytes.iter().rev().fold(0, |number, byte| number << 8 | u128::from(*byte)))
            }
            _ => Err(Error::malformed()),
        }
    }

    fn length(&mut self) -> Result<usize> {
        let tag = self.input.byte()?;
        self.unsigned(tag)?.try_into().map_err(|_| Error::malformed())
    }

    fn with_length(&mut self) -> Result<&'a [u8]> {
        let length = self.length()?;
        self.input.take(length)
    }

    /// Reads a string or a name.
    fn text(&mut self, tag: u8) -> Result<&'a str> {
        match tag {
            tag::STR => text(self.with_length()?),
            tag::NEW_NAME => text(self.with_length()?).inspect(|name| self.names.push(name)),
            tag::NAME => self.length().and_then(|at| self.names.get(at).copied().ok_or_else(Error::malformed)),
            _ => Err(Error::malformed()),
        }
    }
}

fn object_or_map(entries: Vec<(Value, Value)>) -> Result<Value> {
    if !entries.iter().all(|(key, _)| key.is_string()) {
        return value::make_map(entries);
    }
    let object = Object::new(context())?;
    for (key, member) in entries {
        // An assignment to `__proto__` would change the prototype.
        object.prop(key, Property::from(member).writable().enumerable().configurable())?;
    }
    Ok(object.into_value())
}
