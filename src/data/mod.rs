//! The files of exports and imports.

pub(crate) mod batches;
pub(crate) mod cells;
mod csv;
pub(crate) mod export;
pub(crate) mod items;
mod lines;
pub(crate) mod metadata;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
