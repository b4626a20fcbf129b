//! Splits a self-describing state into tokens, in bounded memory.

use std::io::{self, BufRead};

use crate::backend_state::row_format::tag;

/// The prefix of a self-describing state.
const MAGIC: &[u8] = b"\xffzraft state 1\n";

/// Maximum size of all names of fields and variants in a state, in bytes. Each counts as at least [`NAME_BYTES`].
const MAX_NAMES_BYTES: u64 = 4 << 20;
const NAME_BYTES: u64 = 32;

/// Why a state cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateError {
    #[error("it is in bincode or in a format of the backend's own, so it has no names of fields")]
    NotDescribed,
    #[error("it is invalid at byte {offset}: {reason}")]
    Invalid { offset: u64, reason: &'static str },
    #[error("it has too many {0}")]
    TooMany(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Fails unless a state begins like one that describes itself.
pub(crate) fn check_described(state: impl BufRead) -> Result<(), StateError> {
    Tokens::open(state).map(drop)
}

/// A value, or a part of one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Token {
    Unit,
    None,
    /// The value follows.
    Some,
    Bool(bool),
    Unsigned(u128),
    Negative(i128),
    F32(f32),
    F64(f64),
    Char(char),
    /// [`Tokens::read_contents`] reads its bytes.
    Str,
    /// As above.
    Bytes,
    /// The number of a [name](Tokens::name). As the key of a map, it is a field or a variant with data. As a value, it is
    /// a variant without data.
    Name(usize),
    /// Items follow, up to [`End`](Self::End).
    Seq,
    /// Keys and values follow in turns, up to [`End`](Self::End).
    Map,
    End,
}

pub(super) struct Tokens<R> {
    input: R,
    offset: u64,
    /// What is left of the latest string or byte string.
    unread_bytes: u64,
    names: Vec<String>,
    names_bytes: u64,
}

impl<R: BufRead> Tokens<R> {
    /// Reads the prefix of a state.
    pub(super) fn open(input: R) -> Result<Self, StateError> {
        let mut tokens = Self { input, offset: 0, unread_bytes: 0, names: Vec::new(), names_bytes: 0 };
        match tokens.take::<{ MAGIC.len() }>() {
            Ok(prefix) if prefix == MAGIC => Ok(tokens),
            Ok(_) | Err(StateError::Invalid { .. }) => Err(StateError::NotDescribed),
            Err(error) => Err(error),
        }
    }

    /// The position of the next token in the state.
    pub(super) fn offset(&self) -> u64 {
        self.offset + self.unread_bytes
    }

    /// The length of the latest [`Token::Str`] or [`Token::Bytes`], until its contents are read.
    pub(super) fn unread_bytes(&self) -> u64 {
        self.unread_bytes
    }

    /// Returns the name of a [`Token::Name`].
    pub(super) fn name(&self, number: usize) -> &str {
        &self.names[number]
    }

    pub(super) fn next(&mut self) -> Result<Token, StateError> {
        if self.unread_bytes > 0 {
            self.read_contents(|_| Ok(()))?;
        }

        let [tag] = self.take()?;
        Ok(match tag {
            tag::END => Token::End,
            tag::UNIT => Token::Unit,
            tag::NONE => Token::None,
            tag::SOME => Token::Some,
            tag::FALSE => Token::Bool(false),
            tag::TRUE => Token::Bool(true),
            tag::U128 => Token::Unsigned(u128::from_le_bytes(self.take()?)),
            tag::I64 => Token::Negative(i64::from_le_bytes(self.take()?).into()),
            tag::I128 => Token::Negative(i128::from_le_bytes(self.take()?)),
            tag::F32 => Token::F32(f32::from_le_bytes(self.take()?)),
            tag::F64 => Token::F64(f64::from_le_bytes(self.take()?)),
            tag::CHAR => {
                let code = u32::from_le_bytes(self.take()?);
                Token::Char(char::from_u32(code).ok_or_else(|| self.invalid("there is no such character"))?)
            }
            tag::STR | tag::BYTES => {
                self.unread_bytes = self.take_size()?;
                if tag == tag::STR { Token::Str } else { Token::Bytes }
            }
            tag::SEQ => Token::Seq,
            tag::MAP => Token::Map,
            tag::NEW_NAME => Token::Name(self.take_new_name()?),
            tag::NAME => match usize::try_from(self.take_size()?) {
                Ok(number) if number < self.names.len() => Token::Name(number),
                _ => return Err(self.invalid("there is no such name")),
            },
            _ => Token::Unsigned(self.take_number(tag)?.into()),
        })
    }

    /// Passes on the bytes of the latest [`Token::Str`] or [`Token::Bytes`], in pieces that can split a character.
    pub(super) fn read_contents(&mut self, mut each: impl FnMut(&[u8]) -> io::Result<()>) -> Result<(), StateError> {
        while self.unread_bytes > 0 {
            let buffered = self.input.fill_buf()?;
            let length = self.unread_bytes.min(buffered.len() as u64);
            if length == 0 {
                return Err(self.invalid("it ends early"));
            }

            each(&buffered[..length as usize])?;
            self.input.consume(length as usize);
            self.offset += length;
            self.unread_bytes -= length;
        }
        Ok(())
    }

    /// Checks that nothing follows the state's value.
    pub(super) fn finish(mut self) -> Result<(), StateError> {
        self.read_contents(|_| Ok(()))?;
        if self.input.fill_buf()?.is_empty() { Ok(()) } else { Err(self.invalid("bytes follow its value")) }
    }

    pub(super) fn invalid(&self, reason: &'static str) -> StateError {
        StateError::Invalid { offset: self.offset, reason }
    }

    fn take_new_name(&mut self) -> Result<usize, StateError> {
        self.unread_bytes = self.take_size()?;
        self.names_bytes = self.names_bytes.saturating_add(self.unread_bytes.max(NAME_BYTES));
        if self.names_bytes > MAX_NAMES_BYTES {
            return Err(StateError::TooMany("names"));
        }

        let mut name = Vec::new();
        self.read_contents(|piece| io::Write::write_all(&mut name, piece))?;
        let name = String::from_utf8(name).map_err(|_| self.invalid("a name is not UTF-8"))?;
        self.names.push(name);
        Ok(self.names.len() - 1)
    }

    /// Reads a length, or the number of a name. An instance can address no more than 32 bits.
    fn take_size(&mut self) -> Result<u64, StateError> {
        let [tag] = self.take()?;
        match self.take_number(tag)? {
            size if size <= u64::from(u32::MAX) => Ok(size),
            _ => Err(self.invalid("a length is too large")),
        }
    }

    fn take_number(&mut self, tag: u8) -> Result<u64, StateError> {
        Ok(match tag {
            tag::SMALL.. => (tag - tag::SMALL).into(),
            tag::U8 => u8::from_le_bytes(self.take()?).into(),
            tag::U16 => u16::from_le_bytes(self.take()?).into(),
            tag::U32 => u32::from_le_bytes(self.take()?).into(),
            tag::U64 => u64::from_le_bytes(self.take()?),
            _ => return Err(self.invalid("there is no such tag")),
        })
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], StateError> {
        let mut bytes = [0; N];
        match self.input.read_exact(&mut bytes) {
            Ok(()) => self.offset += N as u64,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(self.invalid("it ends early")),
            Err(error) => return Err(error.into()),
        }
        Ok(bytes)
    }
}
