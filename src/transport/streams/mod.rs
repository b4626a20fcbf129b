//! What a QUIC stream carries: frames, multiplexed frames, and large transfers.

pub(super) mod budget;
pub(super) mod bulk;
pub(super) mod frame;
pub(super) mod multiplexed;
pub(super) mod upload;
