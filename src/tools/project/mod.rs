//! The projects in which authors write components.
//!
//! - [`create`] writes a new project from the template of a [`Language`].
//! - [`Project`] builds one with the tools of its language, and [`update()`] replaces its copy of the SDK.
//! - [`Builder`] builds it again whenever its sources change, and [`ClientFile`] keeps its generated client up to date.
//! - [`is_service`] and [`is_described`] tell the kind of a built component without compiling it.

mod build;
mod builder;
mod client_file;
mod error;
mod exports;
mod language;
mod sources;
mod template;
mod update;
mod workspace;

pub(crate) use build::{FileName, Project};
pub(crate) use builder::{Build, Builder};
pub(crate) use client_file::ClientFile;
pub(crate) use error::ProjectError;
pub(crate) use exports::{is_described, is_service};
pub(crate) use language::Language;
pub(crate) use template::create;
pub(crate) use update::{Update, update};
