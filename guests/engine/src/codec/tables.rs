//! Reads and writes a row in one step, without the strings and arrays that the SDK would create on the way.

use std::rc::Rc;

use rquickjs::{Function, Object, Result};

use super::registry::Codec;
use super::{key, row_reader, row_writer};
use crate::bindings::zraft::service::store;
use crate::native::{self, Key};
use crate::state::{Value, context, in_call};

/// The host's limits. The SDK explains what exceeds them.
const MAX_KEY_BYTES: usize = 1024;
const MAX_VALUE_BYTES: usize = 1 << 20;

struct Table {
    prefix: Vec<u8>,
    keys: Rc<Codec>,
    rows: Rc<Codec>,
    version: u8,
    /// The SDK's own `get` and `put`, for all unusual cases.
    general: Object<'static>,
}

/// `Engine.accelerate`
pub(super) fn accelerate(layout: Object<'static>, general: Object<'static>) -> Result<Object<'static>> {
    let Key(prefix) = layout.get("prefix")?;
    let (keys, rows) = (Codec::find(layout.get("keys")?)?, Codec::find(layout.get("rows")?)?);
    let reader = Rc::new(Table { prefix, keys, rows, version: layout.get("version")?, general });
    let (writer, access) = (Rc::clone(&reader), Object::new(context())?);
    native::define(&access, "get", move |key| reader.get(key))?;
    native::define(&access, "put", move |key, row| writer.put(key, row))?;
    Ok(access)
}

impl Table {
    fn get(&self, key: Value) -> Result<Value> {
        if let Some(encoded) = self.encode_key(&key)? {
            match in_call(|| store::get(&encoded))?.as_deref() {
                None => return Ok(Value::new_undefined(context())),
                Some([version, row @ ..]) if *version == self.version => {
                    return self.rows.convert(|shape| row_reader::decode(row, shape));
                }
                Some(_) => {}
            }
        }
        self.general.get::<_, Function<'_>>("get")?.call((key,))
    }

    fn put(&self, key: Value, row: Value) -> Result<()> {
        if let Some(encoded) = self.encode_key(&key)? {
            let bytes = self.rows.convert(|shape| row_writer::encode(&row, shape, Some(self.version)))?;
            if bytes.len() <= MAX_VALUE_BYTES {
                return in_call(|| store::put(&encoded, &bytes));
            }
        }
        self.general.get::<_, Function<'_>>("put")?.call((key, row))
    }

    /// Returns `None` if the key is too long.
    fn encode_key(&self, key: &Value) -> Result<Option<Vec<u8>>> {
        let encoded = self.keys.convert(|shape| key::encode_after(&self.prefix, key, shape))?;
        Ok(Some(encoded).filter(|encoded| encoded.len() <= MAX_KEY_BYTES))
    }
}
