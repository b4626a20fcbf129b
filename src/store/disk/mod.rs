//! File and directory primitives: syncing, atomic creation, verification, locking and deletion. They do not depend on
//! what the files contain.

pub(super) mod checksum;
pub(super) mod chunked_delete;
pub(super) mod copy_on_write;
pub(super) mod direct_io;
pub(super) mod direct_writer;
pub(super) mod file_system;
pub(super) mod files;
pub(super) mod forward;
pub(super) mod lock;
pub(super) mod page_cache;
pub(super) mod page_format;
pub(super) mod preallocation;
pub(super) mod redb_file;
pub(super) mod space_wait;
pub(super) mod verified_storage;
