//! The types that the script has registered.

use std::cell::RefCell;
use std::rc::Rc;

use rquickjs::Object;

use super::error::Result;
use super::parse;
use super::shape::Shape;

/// A registered type.
pub(super) struct Codec {
    /// Begins its error messages: `a row of the table "orders"`.
    label: String,
    shape: Shape,
}

thread_local! {
    static CODECS: RefCell<Vec<Rc<Codec>>> = const { RefCell::new(Vec::new()) };
}

impl Codec {
    /// Returns the number by which the script refers to the type.
    pub(super) fn register(shape: Object<'static>, label: String) -> rquickjs::Result<usize> {
        let shape = parse::shape(&shape).map_err(|error| error.throw(&label))?;
        Ok(CODECS.with_borrow_mut(|codecs| {
            codecs.push(Rc::new(Self { label, shape }));
            codecs.len() - 1
        }))
    }

    pub(super) fn find(number: usize) -> rquickjs::Result<Rc<Self>> {
        // A getter can register another codec, so the list must not stay borrowed.
        let codec = CODECS.with_borrow(|codecs| codecs.get(number).cloned());
        codec.ok_or_else(|| rquickjs::Error::new_from_js("number", "codec"))
    }

    pub(super) fn convert<T>(&self, convert: impl FnOnce(&Shape) -> Result<T>) -> rquickjs::Result<T> {
        convert(&self.shape).map_err(|error| error.throw(&self.label))
    }
}
