//! The calls of the operating system that differ between systems, or that std does not offer.

pub(crate) mod clock;
