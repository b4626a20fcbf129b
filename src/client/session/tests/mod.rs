mod model;
// Only feature `server` can issue the certificates for real connections.
#[cfg(feature = "server")]
mod quic;
mod stories;
