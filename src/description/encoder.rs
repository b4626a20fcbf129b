//! Writes values in the encoding of rows, as the SDKs do.

use std::collections::BTreeMap;

use super::datum::{Datum, tag};

#[derive(Default)]
pub(super) struct Encoder {
    pub(super) bytes: Vec<u8>,
    /// The size at which a conversion from JSON gives up.
    pub(super) max_bytes: Option<usize>,
    /// The names written so far, with their numbers.
    names: BTreeMap<String, usize>,
}

impl Encoder {
    pub(super) fn tag(&mut self, tag: u8) {
        self.bytes.push(tag);
    }

    pub(super) fn name(&mut self, name: &str) {
        if let Some(&number) = self.names.get(name) {
            self.tag(tag::NAME);
            return self.unsigned(number as u128);
        }
        self.names.insert(name.to_owned(), self.names.len());
        self.with_length(tag::NEW_NAME, name.as_bytes());
    }

    /// Writes a value. Its names become strings, which every reader accepts in their place.
    pub(super) fn value(&mut self, datum: &Datum<'_>) {
        match datum {
            Datum::Unit => self.tag(tag::UNIT),
            Datum::None => self.tag(tag::NONE),
            Datum::Some(inner) => {
                self.tag(tag::SOME);
                self.value(inner);
            }
            Datum::Bool(value) => self.tag(if *value { tag::TRUE } else { tag::FALSE }),
            Datum::Unsigned(number) => self.unsigned(*number),
            Datum::Negative(number) => match i64::try_from(*number) {
                Ok(number) => self.tagged(tag::I64, &number.to_le_bytes()),
                Err(_) => self.tagged(tag::I128, &number.to_le_bytes()),
            },
            Datum::F32(number) => self.tagged(tag::F32, &number.to_le_bytes()),
            Datum::F64(number) => self.tagged(tag::F64, &number.to_le_bytes()),
            Datum::Char(char) => self.tagged(tag::CHAR, &u32::from(*char).to_le_bytes()),
            Datum::Text(text) => self.with_length(tag::STR, text.as_bytes()),
            Datum::Bytes(bytes) => self.with_length(tag::BYTES, bytes),
            Datum::Packed(bytes) => {
                let start = self.begin_sequence();
                bytes.iter().for_each(|byte| self.unsigned((*byte).into()));
                self.end_sequence(start);
            }
            Datum::Seq(items) => {
                let start = self.begin_sequence();
                items.iter().for_each(|item| self.value(item));
                self.end_sequence(start);
            }
            Datum::Map(entries) => {
                self.tag(tag::MAP);
                entries.iter().flat_map(|(key, value)| [key, value]).for_each(|part| self.value(part));
                self.tag(tag::END);
            }
        }
    }

    /// Returns the argument for [`end_sequence`](Self::end_sequence).
    pub(super) fn begin_sequence(&mut self) -> usize {
        self.tag(tag::SEQ);
        self.bytes.len() - 1
    }

    /// Ends a sequence, and packs it if it consists of bytes and that is shorter.
    pub(super) fn end_sequence(&mut self, start: usize) {
        self.tag(tag::END);
        let (mut items, mut bytes) = (&self.bytes[start + 1..], Vec::new());
        loop {
            let (byte, rest) = match items {
                [small @ tag::SMALL..=u8::MAX, rest @ ..] => (small - tag::SMALL, rest),
                [tag::U8, byte, rest @ ..] => (*byte, rest),
                [tag::END] => break,
                _ => return,
            };
            bytes.push(byte);
            items = rest;
        }
        let mut packed = Self::default();
        packed.with_length(tag::PACKED, &bytes);
        if packed.bytes.len() < self.bytes.len() - start {
            self.bytes.splice(start.., packed.bytes);
        }
    }

    fn unsigned(&mut self, number: u128) {
        if number < tag::SMALL.into() {
            return self.tag(tag::SMALL | number as u8);
        }
        let width = (number.ilog2() / 8 + 1).next_power_of_two();
        self.tagged(tag::U8 + width.ilog2() as u8, &number.to_le_bytes()[..width as usize]);
    }

    fn with_length(&mut self, tag: u8, bytes: &[u8]) {
        self.tag(tag);
        self.unsigned(bytes.len() as u128);
        self.bytes.extend_from_slice(bytes);
    }

    fn tagged(&mut self, tag: u8, bytes: &[u8]) {
        self.tag(tag);
        self.bytes.extend_from_slice(bytes);
    }
}
