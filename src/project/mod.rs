//! The projects in which authors write components.

pub(crate) mod build;
pub(crate) mod builder;
pub(crate) mod client_file;
pub(crate) mod language;
mod sources;
pub(crate) mod template;
