//! The functions of a service, with the types of their arguments and results.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use rquickjs::{Error, Function, Result};

use super::call;
use super::registry::Codec;
use crate::state::Value;

struct Offered {
    arguments: Rc<Codec>,
    result: Option<Rc<Codec>>,
    run: Function<'static>,
}

thread_local! {
    static FUNCTIONS: RefCell<BTreeMap<String, Rc<Offered>>> = const { RefCell::new(BTreeMap::new()) };
}

/// `NativeEngine.offer`
pub(super) fn offer(name: String, arguments: usize, result: Option<usize>, run: Function<'static>) -> Result<()> {
    let offered = Offered { arguments: Codec::find(arguments)?, result: result.map(Codec::find).transpose()?, run };
    FUNCTIONS.with_borrow_mut(|functions| functions.insert(name, Rc::new(offered)));
    Ok(())
}

/// Runs a function, and returns its encoded result.
pub(crate) fn run(name: &str, arguments: &[u8]) -> Result<Vec<u8>> {
    let offered = FUNCTIONS.with_borrow(|functions| functions.get(name).cloned());
    let offered = offered.ok_or_else(|| Error::new_from_js("name", "function"))?;
    let value: Value = offered.run.call((offered.arguments.convert(|shape| call::decode(arguments, shape))?,))?;
    offered.result.as_ref().map_or(Ok(Vec::new()), |result| result.convert(|shape| call::encode(&value, shape)))
}
