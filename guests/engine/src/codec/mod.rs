//! Converts JavaScript values to and from the three encodings, by a type that the script has registered.
//!
//! `docs/reference/description.md` defines keys and rows, and `src/interface/encoding.rs` the values in calls.

mod call;
pub(crate) mod functions;
mod integer;
mod key;
mod row_reader;
mod row_writer;
mod shape;
mod tables;
mod value;

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;

use rquickjs::Object;
use rquickjs::function::Constructor;

use crate::native::{self, Bytes, Key};
use shape::Shape;

type Value = rquickjs::Value<'static>;
type Result<T> = std::result::Result<T, Error>;

/// A registered type.
struct Codec {
    /// Begins its error messages: `a row of the table "orders"`.
    label: String,
    shape: Shape,
}

enum Error {
    /// A getter has thrown, or the engine has failed.
    Engine(rquickjs::Error),
    /// A value does not have its type. The path leads to it, as in `.lines[2].count`.
    Mismatch { path: String, problem: String },
}

thread_local! {
    static CODECS: RefCell<Vec<Rc<Codec>>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn define(engine: &Object<'static>) -> rquickjs::Result<()> {
    native::define(engine, "codec", |shape: Object<'static>, label: String| -> rquickjs::Result<usize> {
        let shape = Shape::parse(&shape).map_err(|error| error.throw(&label))?;
        Ok(CODECS.with_borrow_mut(|codecs| {
            codecs.push(Rc::new(Codec { label, shape }));
            codecs.len() - 1
        }))
    })?;
    native::define(engine, "encodeKey", |codec, value| with(codec, |shape| key::encode(&value, shape).map(Key)))?;
    native::define(engine, "decodeKey", |codec, Key(key)| with(codec, |shape| key::decode(&key, shape)))?;
    native::define(engine, "encodeRow", |codec, value, version: Option<u8>| {
        with(codec, |shape| row_writer::encode(&value, shape, version).map(Bytes))
    })?;
    native::define(engine, "decodeRow", |codec, Bytes(row), start: usize| {
        with(codec, |shape| row_reader::decode(row.get(start..).unwrap_or_default(), shape))
    })?;
    native::define(engine, "accelerate", tables::accelerate)?;
    native::define(engine, "offer", functions::offer)
}

fn with<T>(codec: usize, convert: impl FnOnce(&Shape) -> Result<T>) -> rquickjs::Result<T> {
    Codec::find(codec)?.convert(convert)
}

impl Codec {
    fn find(number: usize) -> rquickjs::Result<Rc<Self>> {
        // A getter can register another codec, so the list must not stay borrowed.
        let codec = CODECS.with_borrow(|codecs| codecs.get(number).cloned());
        codec.ok_or_else(|| rquickjs::Error::new_from_js("number", "codec"))
    }

    fn convert<T>(&self, convert: impl FnOnce(&Shape) -> Result<T>) -> rquickjs::Result<T> {
        convert(&self.shape).map_err(|error| error.throw(&self.label))
    }
}

impl Error {
    fn new(problem: impl Into<String>) -> Self {
        Self::Mismatch { path: String::new(), problem: problem.into() }
    }

    fn malformed() -> Self {
        Self::new("the stored bytes are not of this type")
    }

    fn in_field(self, name: &str) -> Self {
        self.within(format_args!(".{name}"))
    }

    fn in_item(self, position: usize) -> Self {
        self.within(format_args!("[{position}]"))
    }

    fn within(self, step: impl Display) -> Self {
        match self {
            Self::Mismatch { path, problem } => Self::Mismatch { path: format!("{step}{path}"), problem },
            engine => engine,
        }
    }

    fn throw(self, label: &str) -> rquickjs::Error {
        let message = match self {
            Self::Engine(error) => return error,
            Self::Mismatch { path, problem } if path.is_empty() => format!("{label}: {problem}"),
            Self::Mismatch { path, problem } => format!("{label}, at {}: {problem}", path.trim_start_matches('.')),
        };
        // `Exception::throw_type` would cut the message short.
        let class = crate::context().globals().get::<_, Constructor<'_>>("TypeError");
        class
            .and_then(|class| class.construct((message,)))
            .map_or_else(|error| error, |error| crate::context().throw(error))
    }
}

impl From<rquickjs::Error> for Error {
    fn from(error: rquickjs::Error) -> Self {
        Self::Engine(error)
    }
}

/// The bytes that remain to be decoded.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.0.split_off(..count).ok_or_else(Error::malformed)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| Error::malformed())
    }

    fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Returns the decoded value if no bytes are left.
    fn finish(&self, value: Value) -> Result<Value> {
        if self.0.is_empty() { Ok(value) } else { Err(Error::malformed()) }
    }
}

fn text(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| Error::malformed())
}
