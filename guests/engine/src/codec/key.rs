//! Keys, which sort as their values do.

use super::error::{Error, Result};
use super::input::{Input, text};
use super::integer::Integer;
use super::shape::{IntegerType, Shape};
use super::value;
use crate::native::Bytes;
use crate::state::Value;

pub(super) fn encode(value: &Value, shape: &Shape) -> Result<Vec<u8>> {
    encode_after(&[], value, shape)
}

pub(super) fn encode_after(prefix: &[u8], value: &Value, shape: &Shape) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(prefix.len() + 32);
    out.extend_from_slice(prefix);
    write(value, shape, &mut out).map(|()| out)
}

pub(super) fn decode(key: &[u8], shape: &Shape) -> Result<Value> {
    let mut input = Input(key);
    let value = read(&mut input, shape)?;
    input.finish(value)
}

fn write(value: &Value, shape: &Shape, out: &mut Vec<u8>) -> Result<()> {
    match shape {
        Shape::Bool => out.push(value::bool(value)?.into()),
        Shape::Integer(ty) => {
            let bytes = (ty.read(value)?.bits() ^ sign_bit(*ty)).to_be_bytes();
            out.extend_from_slice(&bytes[bytes.len() - ty.bits as usize / 8..]);
        }
        Shape::Char => out.extend(u32::from(value::char(value)?).to_be_bytes()),
        Shape::String => escape(value::string(value)?.as_bytes(), out),
        Shape::Bytes => escape(&value::bytes(value)?, out),
        Shape::Unit => value::unit(value)?,
        Shape::Option(_) if value::is_none(value) => out.push(0),
        Shape::Option(inner) => {
            out.push(1);
            write(value, inner, out)?;
        }
        Shape::Tuple(items) => value::each_part(value, items, |item, shape| write(item, shape, out))?,
        Shape::Record(fields) => value::each_field(value, fields, |member, field| write(member, &field.shape, out))?,
        Shape::Enum(cases) => out.push(u8::try_from(value::case(value, cases)?).map_err(|_| no_key())?),
        _ => return Err(no_key()),
    }
    Ok(())
}

fn read(input: &mut Input<'_>, shape: &Shape) -> Result<Value> {
    match shape {
        Shape::Bool => value::make(input.byte()? != 0),
        Shape::Integer(ty) => {
            let bytes = input.take(ty.bits as usize / 8)?;
            let bits = bytes.iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte)) ^ sign_bit(*ty);
            let unused = 128 - ty.bits;
            ty.make(match ty.is_signed {
                true => Integer::signed((bits << unused).cast_signed() >> unused),
                false => Integer::Unsigned(bits),
            })
        }
        Shape::Char => value::make_char(u32::from_be_bytes(input.array()?)),
        Shape::String => value::make(text(&unescape(input)?)?),
        Shape::Bytes => value::make(Bytes(unescape(input)?)),
        Shape::Unit => Ok(value::null()),
        Shape::Option(inner) => match input.byte()? {
            0 => Ok(value::null()),
            _ => read(input, inner),
        },
        Shape::Tuple(items) => value::make(items.iter().map(|item| read(input, item)).collect::<Result<Vec<_>>>()?),
        Shape::Record(fields) => value::make_record(fields, |field| read(input, &field.shape)),
        Shape::Enum(cases) => {
            value::make(cases.get(usize::from(input.byte()?)).ok_or_else(Error::malformed)?.tag.as_str())
        }
        _ => Err(no_key()),
    }
}

fn sign_bit(ty: IntegerType) -> u128 {
    u128::from(ty.is_signed) << (ty.bits - 1)
}

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(*byte);
        if *byte == 0 {
            out.push(0xff);
        }
    }
    out.extend([0, 0]);
}

fn unescape(input: &mut Input<'_>) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let byte = input.byte()?;
        if byte == 0 && input.byte()? == 0 {
            return Ok(bytes);
        }
        bytes.push(byte);
    }
}

fn no_key() -> Error {
    Error::new("this type cannot be a key")
}
