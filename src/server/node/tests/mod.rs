//! Tests that concern several parts of the node.

mod event_formats;
mod fleet_formats;
mod formats;
