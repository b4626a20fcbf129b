//! The rows and timers of a service as files: JSON lines, or CSV as spreadsheets and databases write it.
//!
//! - An [`Exporter`] converts items to JSON, and a [`Writer`] writes that to a file or a stream.
//! - An import reads its [`Input`] twice, as [`Items`]: [`check`] finds mistakes before anything is written, and
//!   [`Batches`] then sends the items to the cluster.
//! - `lines` splits a file into lines, `csv` into records, and `cells` converts between those and JSON.

mod batches;
mod cells;
mod completeness;
mod csv;
mod error;
mod export;
mod format;
mod input;
mod items;
mod lines;
mod metadata;
mod repeats;
mod tables;
#[cfg(test)]
mod tests;
mod validation;
mod writer;

pub(crate) use batches::{Batches, Stop, Totals};
pub(crate) use cells::Columns;
pub(crate) use error::DataError;
pub(crate) use export::{Destination, Exported, Exporter};
pub(crate) use format::Format;
pub(crate) use input::Input;
pub(crate) use items::{Items, Mistake, Options};
pub(crate) use tables::{encode_key, find_table};
pub(crate) use validation::{Checked, check};
pub(crate) use writer::Writer;
