//! What the commands share: arguments, input and output.

pub(super) mod bare_name;
pub(super) mod claims;
pub(super) mod component_file;
pub(super) mod connect;
pub(super) mod fleet;
pub(super) mod input;
pub(super) mod logging;
pub(super) mod output;
pub(super) mod printable;
pub(super) mod progress;
pub(super) mod runtime;
pub(super) mod selection;
pub(super) mod signals;
pub(super) mod tunnel;
pub(super) mod units;
