//! What a service says about its data, and the encodings of that data. `docs/reference/description.md` is the
//! specification.
//!
//! - [`Description`] lists the tables, indexes, timers and functions. `validate` checks it.
//! - `types` are the types of keys and rows, and `compare` says whether one can read the data of another.
//! - `datum` decodes rows, `conform` checks them against their type, and `encoder` writes them. `key` encodes keys.
//! - `row_format` has the tags of rows. The Rust SDKs and the JavaScript engine link to it. The real file is here,
//!   because a checkout on Windows has no symlinks.
//! - `agreement` compares the values that two builds have stored.
//! - `index` finds the key that a row has in an index.
//! - `json` and `items` convert stored data to JSON and back, and `lines` adds what an import must know about it.
//! - `streams` converts events to JSON, and `outside` encodes responses and webhooks.
//! - `breaking` finds the changes that break consumers of streams and senders of webhooks.
//! - [`UpgradeArgument`] carries an operator's consent to lose data.

#[cfg(feature = "server")]
mod agreement;
mod argument;
#[cfg(feature = "server")]
pub(crate) mod breaking;
pub(crate) mod compare;
mod conform;
mod copies;
mod datum;
mod declarations;
mod encoder;
mod index;
mod items;
mod json;
mod key;
mod lines;
pub(crate) mod outside;
mod row_format;
pub(crate) mod streams;
#[cfg(test)]
mod tests;
mod types;
mod validate;

#[cfg(feature = "server")]
pub(crate) use agreement::Agreement;
pub use argument::UpgradeArgument;
pub use declarations::{
    ComputedIndex, Description, FunctionDeclaration, HostIndex, StreamDeclaration, Table, TimerKind, WebhookDeclaration,
};
pub(crate) use declarations::{prefix_of, split_name};
pub(crate) use index::{IndexLayout, StoredRow};
pub(crate) use items::ItemJson;
pub use items::guess_json;
#[doc(hidden)]
pub use lines::{LineReader, LineWriter, MAX_LINE_BYTES, Marks, check_complexity, table_name};
pub use types::{Case, DataType, Encoded, Field};
pub use validate::{DescriptionError, MAX_DESCRIPTION_BYTES};
