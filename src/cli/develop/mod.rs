//! The commands for writing a component and trying it on this machine.

pub(super) mod completions;
pub(super) mod component;
pub(super) mod demo;
pub(super) mod dev;
pub(super) mod generate;
