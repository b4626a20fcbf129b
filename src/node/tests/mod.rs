//! Tests that concern several parts of the node.

mod fleet_formats;
mod formats;
