//! Builds services from the WebAssembly text format, so that the tests need no toolchain.

use bytes::Bytes;
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

/// Builds a service from its world and the module that implements it.
pub fn service(wit: &str, wat: &str) -> Result<Bytes, Box<dyn std::error::Error>> {
    let mut resolve = Resolve::new();
    resolve.push_source("service.wit", include_str!("../../../wit/service.wit"))?;
    let package = resolve.push_source("world.wit", wit)?;
    let world = resolve.select_world(&[package], None)?;
    let mut module = wat::parse_str(wat)?;
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8)?;
    Ok(ComponentEncoder::default().module(&module)?.encode()?.into())
}
