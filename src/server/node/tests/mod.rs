//! Tests that concern several parts of the node.

mod deadline_formats;
mod event_formats;
mod fleet_formats;
mod formats;
mod memory_formats;
