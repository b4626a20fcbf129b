//! Tests that concern several parts of the node.

mod formats;
