//! The format of small files: a version, a value of the codec, and a CRC-32 of both. They are always replaced as a whole.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::store::StoreError;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files::{self, AtomicFile};

const FORMAT_VERSION: u32 = 1;

pub(super) fn write(disk: &Arc<dyn Disk>, path: PathBuf, value: &impl Serialize) -> Result<(), StoreError> {
    let mut bytes = FORMAT_VERSION.to_le_bytes().to_vec();
    bytes.extend(codec::encode(value));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    let mut draft = AtomicFile::create(disk, path)?;
    draft.write(&bytes)?;
    draft.publish().map(drop)
}

pub(super) fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Result<Option<T>, StoreError> {
    let Some(bytes) = files::read(disk, path)? else { return Ok(None) };
    let damaged = || StoreError::corrupt(path, "its checksum is wrong");
    let (content, checksum) = bytes.split_last_chunk::<4>().ok_or_else(damaged)?;
    if crc32fast::hash(content) != u32::from_le_bytes(*checksum) {
        return Err(damaged());
    }
    let (version, value) = content.split_first_chunk::<4>().ok_or_else(damaged)?;
    let found = u32::from_le_bytes(*version);
    if found != FORMAT_VERSION {
        return Err(StoreError::UnknownVersion { path: path.to_owned(), found, supported: FORMAT_VERSION });
    }
    codec::decode(value).map(Some).map_err(|error| StoreError::corrupt(path, error.to_string()))
}
