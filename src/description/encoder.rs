//! Writes values in the encoding of rows, as the SDKs do.

use std::collections::BTreeMap;

use super::datum::Datum;
use super::row_format::{pack, tag, write_negative, write_tagged, write_u64, write_u128, write_with_length};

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
            return write_u64(&mut self.bytes, number as u64);
        }
        self.names.insert(name.to_owned(), self.names.len());
        write_with_length(&mut self.bytes, tag::NEW_NAME, name.as_bytes());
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
            Datum::Unsigned(number) => write_u128(&mut self.bytes, *number),
            Datum::Negative(number) => write_negative(&mut self.bytes, *number),
            Datum::F32(number) => write_tagged(&mut self.bytes, tag::F32, &number.to_le_bytes()),
            Datum::F64(number) => write_tagged(&mut self.bytes, tag::F64, &number.to_le_bytes()),
            Datum::Char(char) => write_tagged(&mut self.bytes, tag::CHAR, &u32::from(*char).to_le_bytes()),
            Datum::Text(text) => write_with_length(&mut self.bytes, tag::STR, text.as_bytes()),
            Datum::Bytes(bytes) => write_with_length(&mut self.bytes, tag::BYTES, bytes),
            Datum::Packed(bytes) => {
                let start = self.begin_sequence();
                bytes.iter().for_each(|byte| write_u64(&mut self.bytes, (*byte).into()));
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
        pack(&mut self.bytes, start);
    }
}
