//! The arguments and results of calls. The host has checked the arguments, and checks the result.

use rquickjs::convert::List;

use super::error::{Error, Result};
use super::input::{Input, text};
use super::integer::Integer;
use super::shape::{Case, IntegerType, Shape};
use super::value;
use crate::native::Bytes;
use crate::state::Value;

pub(super) fn encode(value: &Value, shape: &Shape) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(32);
    write(value, shape, &mut out).map(|()| out)
}

pub(super) fn decode(bytes: &[u8], shape: &Shape) -> Result<Value> {
    let mut input = Input(bytes);
    let value = read(&mut input, shape)?;
    input.finish(value)
}

fn write(value: &Value, shape: &Shape, out: &mut Vec<u8>) -> Result<()> {
    match shape {
        Shape::Bool => out.push(value::bool(value)?.into()),
        Shape::Integer(ty) => match (ty.read(value)?.bits() as u64, ty) {
            (bits, IntegerType { bits: 8, .. }) => out.push(bits as u8),
            (bits, IntegerType { is_signed: false, .. }) => write_varint(bits, out),
            (bits, _) => write_varint(bits << 1 ^ (bits.cast_signed() >> 63).cast_unsigned(), out),
        },
        Shape::F32 => out.extend(to_f32(value::float(value)?).to_le_bytes()),
        Shape::F64 => out.extend(canonical(value::float(value)?).to_le_bytes()),
        Shape::Char => write_varint(value::char(value)?.into(), out),
        Shape::String => write_bytes(value::string(value)?.as_bytes(), out),
        Shape::Bytes => write_bytes(&value::bytes(value)?, out),
        Shape::Option(_) if value::is_none(value) => out.push(0),
        Shape::Option(inner) => {
            out.push(1);
            write(value, inner, out)?;
        }
        Shape::List(item) => {
            let array = value::array(value)?;
            write_varint(array.len() as u64, out);
            value::each_item(array, array.len(), |_, value| write(value, item, out))?;
        }
        Shape::Tuple(items) => value::each_part(value, items, |item, shape| write(item, shape, out))?,
        Shape::Map(key_shape, value_shape) => {
            let entries = value::entries(value)?;
            write_varint(entries.len() as u64, out);
            for List((key, value)) in entries {
                write(&key, key_shape, out)?;
                write(&value, value_shape, out)?;
            }
        }
        Shape::Record(fields) => value::each_field(value, fields, |member, field| write(member, &field.shape, out))?,
        Shape::Enum(cases) => write_varint(value::case(value, cases)? as u64, out),
        Shape::Variant(cases) => {
            let (position, value) = value::variant(value, cases)?;
            write_varint(position as u64, out);
            if let Case { shape: Some(shape), tag, .. } = &cases[position] {
                write(&value, shape, out).map_err(|error| error.in_field(tag))?;
            }
        }
        Shape::Unit | Shape::Any => return Err(only_in_rows()),
    }
    Ok(())
}

fn read(input: &mut Input<'_>, shape: &Shape) -> Result<Value> {
    match shape {
        Shape::Bool => value::make(input.byte()? != 0),
        Shape::Integer(ty) => ty.make(Integer::signed(match (ty.bits, ty.is_signed) {
            (8, false) => input.byte()?.into(),
            (8, true) => input.byte()?.cast_signed().into(),
            (_, false) => read_varint(input)?.into(),
            (_, true) => {
                read_varint(input).map(|folded| (folded >> 1).cast_signed() ^ -(folded & 1).cast_signed())?.into()
            }
        })),
        Shape::F32 => Ok(value::make_float(f32::from_le_bytes(input.array()?).into())),
        Shape::F64 => Ok(value::make_float(f64::from_le_bytes(input.array()?))),
        Shape::Char => value::make_char(read_varint(input)? as u32),
        Shape::String => value::make(text(read_bytes(input)?)?),
        Shape::Bytes => value::make(Bytes(read_bytes(input)?.to_vec())),
        Shape::Option(inner) => match input.byte()? {
            0 => Ok(value::null()),
            _ => read(input, inner),
        },
        Shape::List(item) => value::make(read_list(input, |input| read(input, item))?),
        Shape::Tuple(items) => {
            let items = items.iter().enumerate().map(|(at, item)| read(input, item).map_err(|error| error.in_item(at)));
            value::make(items.collect::<Result<Vec<_>>>()?)
        }
        Shape::Map(key, value) => {
            value::make_map(read_list(input, |input| Ok((read(input, key)?, read(input, value)?)))?)
        }
        Shape::Record(fields) => value::make_record(fields, |field| read(input, &field.shape)),
        Shape::Enum(cases) => value::make(read_case(input, cases)?.tag.as_str()),
        Shape::Variant(cases) => {
            let case = read_case(input, cases)?;
            value::make_variant(case, case.shape.as_ref().map(|shape| read(input, shape)).transpose()?)
        }
        Shape::Unit | Shape::Any => Err(only_in_rows()),
    }
}

/// The host accepts only one NaN.
pub(super) fn canonical(number: f64) -> f64 {
    if number.is_nan() { f64::from_bits(0x7ff8 << 48) } else { number }
}

pub(super) fn to_f32(number: f64) -> f32 {
    if number.is_nan() { f32::from_bits(0x7fc0 << 16) } else { number as f32 }
}

fn write_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn read_varint(input: &mut Input<'_>) -> Result<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = input.byte()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Error::malformed())
}

fn read_bytes<'a>(input: &mut Input<'a>) -> Result<&'a [u8]> {
    let length = read_varint(input)?;
    input.take(length as usize)
}

fn read_list<T>(input: &mut Input<'_>, read: impl Fn(&mut Input<'_>) -> Result<T>) -> Result<Vec<T>> {
    (0..read_varint(input)? as usize).map(|at| read(input).map_err(|error| error.in_item(at))).collect()
}

fn read_case<'a>(input: &mut Input<'_>, cases: &'a [Case]) -> Result<&'a Case> {
    cases.get(read_varint(input)? as usize).ok_or_else(Error::malformed)
}

fn only_in_rows() -> Error {
    Error::new("this type can only be stored")
}
