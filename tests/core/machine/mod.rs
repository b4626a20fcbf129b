//! Tests the replicated machine with an in-process backend, using golden scripts and random histories that are compared
//! with a simple model.

mod heritage;
mod impossible;
mod keys;
mod model;
mod property;
mod replica;
mod script;
