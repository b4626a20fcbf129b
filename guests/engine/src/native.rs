//! The values that cross between Rust and JavaScript, and the definition of native functions.

use rquickjs::function::IntoJsFunc;
use rquickjs::{Ctx, Error, FromJs, Function, IntoJs, Object, Result, TypedArray, Value};

/// A `Uint8Array`.
pub(crate) struct Bytes(pub(crate) Vec<u8>);

/// A key of the store. JavaScript sees a string with one character for each byte, which is cheap to join and compare.
pub(crate) struct Key(pub(crate) Vec<u8>);

/// Adds a function to an object.
pub(crate) fn define<P>(
    object: &Object<'static>,
    name: &str,
    function: impl IntoJsFunc<'static, P> + 'static,
) -> Result<()> {
    object.set(name, Function::new(object.ctx().clone(), function)?.with_name(name)?)
}

impl<'js> IntoJs<'js> for Bytes {
    fn into_js(self, context: &Ctx<'js>) -> Result<Value<'js>> {
        // The collector does not count a buffer that it has not allocated.
        TypedArray::<u8>::new_copy(context.clone(), self.0).map(TypedArray::into_value)
    }
}

impl<'js> FromJs<'js> for Bytes {
    #[allow(unsafe_code)]
    fn from_js(_: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        let array = TypedArray::<u8>::from_value(value)?;
        // SAFETY: no JavaScript runs before the bytes are copied.
        Ok(Self(unsafe { array.as_bytes() }.unwrap_or_default().to_vec()))
    }
}

impl<'js> IntoJs<'js> for Key {
    fn into_js(self, context: &Ctx<'js>) -> Result<Value<'js>> {
        self.0.into_iter().map(char::from).collect::<String>().into_js(context)
    }
}

impl<'js> FromJs<'js> for Key {
    fn from_js(context: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        let text = String::from_js(context, value)?;
        if text.is_ascii() {
            return Ok(Self(text.into_bytes()));
        }
        let bytes = text.chars().map(u8::try_from).collect::<std::result::Result<_, _>>();
        bytes.map(Self).map_err(|_| Error::new_from_js("string", "key"))
    }
}
