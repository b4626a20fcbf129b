//! The calls of the operating system that differ between systems, or that std does not offer.
//!
//! No other module names a system, and this one uses no other module. Limits and messages belong to the callers. What
//! only Linux offers is an optimization or a safeguard: callers continue without it, on other systems and where a
//! sandbox refuses the call. The client runs on every system, and the store and the node need Unix.

#[cfg(all(not(unix), feature = "store"))]
compile_error!(
    "zraft's node, commands and store need Linux or macOS. On Windows, build them in WSL \
     (https://learn.microsoft.com/windows/wsl/install). The client library needs no WSL: depend on zraft with \
     `default-features = false, features = [\"client\"]`."
);

#[cfg(all(unix, feature = "server"))]
pub(crate) mod cgroup;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod clock;
#[cfg(all(unix, feature = "store"))]
pub(crate) mod files;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod heap;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod limits;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod mapping;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod memory;
#[cfg(all(unix, feature = "store"))]
pub(crate) mod permissions;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod process;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod signals;
#[cfg(all(unix, feature = "server"))]
pub(crate) mod socket;
#[cfg(feature = "client")]
pub(crate) mod suspend;
#[cfg(feature = "client")]
pub(crate) mod udp;
pub(crate) mod user;
