//! Writes rows and the data of timers, to the byte as the Rust SDK does.

use std::collections::BTreeMap;

use rquickjs::convert::List;
use rquickjs::{Object, Type};

use super::call::{canonical, to_f32};
use super::error::{Error, Result};
use super::integer::Integer;
use super::row_format::{pack, tag, write_negative, write_tagged, write_u64, write_u128, write_with_length};
use super::shape::{Case, Shape};
use super::{key, value};
use crate::state::Value;

/// Maximum nesting of a value of type `any`. The host reads 100 levels, and types take up to 32 of them.
const MAX_ANY_DEPTH: usize = 64;

pub(super) fn encode(value: &Value, shape: &Shape, version: Option<u8>) -> Result<Vec<u8>> {
    let mut writer = Writer { out: Vec::with_capacity(64), names: Vec::new() };
    writer.out.extend(version);
    writer.value(value, shape).map(|()| writer.out)
}

struct Writer<'a> {
    out: Vec<u8>,
    /// The names of the fields and cases that were written.
    names: Vec<&'a str>,
}

impl<'a> Writer<'a> {
    fn value(&mut self, value: &Value, shape: &'a Shape) -> Result<()> {
        match shape {
            Shape::Bool => self.out.push(if value::bool(value)? { tag::TRUE } else { tag::FALSE }),
            Shape::Integer(ty) => self.integer(ty.read(value)?),
            Shape::F32 => write_tagged(&mut self.out, tag::F32, &to_f32(value::float(value)?).to_le_bytes()),
            Shape::F64 => write_tagged(&mut self.out, tag::F64, &canonical(value::float(value)?).to_le_bytes()),
            Shape::Char => write_tagged(&mut self.out, tag::CHAR, &u32::from(value::char(value)?).to_le_bytes()),
            Shape::String => write_with_length(&mut self.out, tag::STR, value::string(value)?.as_bytes()),
            Shape::Bytes => self.byte_list(&value::bytes(value)?),
            Shape::Unit => value::unit(value).map(|()| self.out.push(tag::UNIT))?,
            Shape::Any => self.any(value, 0)?,
            Shape::Option(_) if value::is_none(value) => self.out.push(tag::NONE),
            Shape::Option(inner) => {
                self.out.push(tag::SOME);
                self.value(value, inner)?;
            }
            Shape::List(item) => {
                let array = value::array(value)?;
                self.list(|this| value::each_item(array, array.len(), |_, value| this.value(value, item)))?;
            }
            Shape::Tuple(items) => {
                self.list(|this| value::each_part(value, items, |item, shape| this.value(item, shape)))?
            }
            Shape::Map(key_shape, value_shape) => self.map(|this| {
                sorted_entries(value, key_shape)?.into_iter().try_for_each(|List((key, value))| {
                    this.value(&key, key_shape)?;
                    this.value(&value, value_shape)
                })
            })?,
            Shape::Record(fields) => self.map(|this| {
                value::each_field(value, fields, |member, field| {
                    this.name(&field.stored);
                    this.value(member, &field.shape)
                })
            })?,
            Shape::Enum(cases) => self.name(&cases[value::case(value, cases)?].stored),
            Shape::Variant(cases) => {
                let (position, value) = value::variant(value, cases)?;
                match &cases[position] {
                    Case { stored, shape: None, .. } => self.name(stored),
                    Case { stored, shape: Some(shape), tag } => self.map(|this| {
                        this.name(stored);
                        this.value(&value, shape).map_err(|error| error.in_field(tag))
                    })?,
                }
            }
        }
        Ok(())
    }

    /// Accepts only what comes back as it was. A small bigint would be read as a number, and a map of strings as an object.
    fn any(&mut self, value: &Value, depth: usize) -> Result<()> {
        if depth > MAX_ANY_DEPTH {
            return Err(Error::new(format!("the value is nested deeper than {MAX_ANY_DEPTH}, or contains itself")));
        }
        let unfit = || value::expected("plain data, as in JSON", value);
        match value.type_of() {
            Type::Undefined | Type::Null => self.out.push(tag::UNIT),
            Type::Bool => self.value(value, &Shape::Bool)?,
            Type::String => self.value(value, &Shape::String)?,
            Type::BigInt => {
                let integer = Integer::of_bigint(value).filter(|integer| integer.to_number().is_none());
                self.integer(integer.ok_or_else(unfit)?);
            }
            Type::Int | Type::Float => match Integer::of_number(value).filter(|_| !is_negative_zero(value)) {
                Some(integer) => self.integer(integer),
                None => self.value(value, &Shape::F64)?,
            },
            Type::Array => {
                let array = value::array(value)?;
                self.list(|this| value::each_item(array, array.len(), |_, item| this.any(item, depth + 1)))?;
            }
            _ => match value.as_object().ok_or_else(unfit)? {
                object if is_plain(object) => self.map(|this| this.properties(object, depth + 1))?,
                object if object.is_typed_array::<u8>() => {
                    write_with_length(&mut self.out, tag::BYTES, &value::bytes(value)?)
                }
                _ if value::is_map(value)? && value::entries(value)?.iter().any(|List((key, _))| !key.is_string()) => {
                    self.map(|this| {
                        let mut entries =
                            value::entries(value)?.into_iter().flat_map(|List(entry)| <[_; 2]>::from(entry));
                        entries.try_for_each(|item| this.any(&item, depth + 1))
                    })?
                }
                _ => return Err(unfit()),
            },
        }
        Ok(())
    }

    fn properties(&mut self, object: &Object<'static>, depth: usize) -> Result<()> {
        for property in object.props::<rquickjs::String<'_>, Value>() {
            let (name, member) = property?;
            if !member.is_undefined() {
                let name = value::string(&name)?;
                write_with_length(&mut self.out, tag::STR, name.as_bytes());
                self.any(&member, depth).map_err(|error| error.in_field(&name))?;
            }
        }
        Ok(())
    }

    fn integer(&mut self, integer: Integer) {
        match integer {
            Integer::Unsigned(number) => write_u128(&mut self.out, number),
            Integer::Negative(number) => write_negative(&mut self.out, number),
        }
    }

    fn name(&mut self, name: &'a str) {
        if let Some(position) = self.names.iter().position(|known| *known == name) {
            self.out.push(tag::NAME);
            write_u64(&mut self.out, position as u64);
        } else {
            self.names.push(name);
            write_with_length(&mut self.out, tag::NEW_NAME, name.as_bytes());
        }
    }

    fn map(&mut self, entries: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.out.push(tag::MAP);
        entries(self).map(|()| self.out.push(tag::END))
    }

    fn list(&mut self, items: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let start = self.out.len();
        self.out.push(tag::SEQ);
        items(self)?;
        self.out.push(tag::END);
        pack(&mut self.out, start);
        Ok(())
    }

    /// Writes a list of integers below 256, packed if that is shorter.
    fn byte_list(&mut self, bytes: &[u8]) {
        let extra_length_bytes = match bytes.len() {
            ..0x80 => 0,
            0x80..0x100 => 1,
            0x100..0x1_0000 => 2,
            _ => 4,
        };
        // Unpacked, each integer above 127 takes one more byte.
        if bytes.iter().filter(|byte| **byte >= tag::SMALL).nth(extra_length_bytes).is_some() {
            return write_with_length(&mut self.out, tag::PACKED, bytes);
        }
        self.out.push(tag::SEQ);
        for byte in bytes {
            if *byte >= tag::SMALL {
                self.out.push(tag::U8);
            }
            self.out.push(tag::SMALL | byte);
        }
        self.out.push(tag::END);
    }
}

/// Sorts as Rust's B-trees do, if the keys of the map could be those of a table.
fn sorted_entries(map: &Value, shape: &Shape) -> Result<Vec<List<(Value, Value)>>> {
    let entries = value::entries(map)?;
    if !shape.is_key() {
        return Ok(entries);
    }
    let count = entries.len();
    let by_key = entries.into_iter().map(|entry| Ok((key::encode(&entry.0.0, shape)?, entry)));
    let by_key: BTreeMap<_, _> = by_key.collect::<Result<_>>()?;
    if by_key.len() < count {
        Err(Error::new("two keys of the Map are equal"))
    } else {
        Ok(by_key.into_values().collect())
    }
}

fn is_negative_zero(value: &Value) -> bool {
    value.as_float().is_some_and(|number| number == 0.0 && number.is_sign_negative())
}

/// Whether an object is of no class.
fn is_plain(object: &Object<'static>) -> bool {
    object.get_prototype().is_none_or(|prototype| prototype.get_prototype().is_none())
}
