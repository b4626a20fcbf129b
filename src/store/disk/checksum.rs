//! Chained CRC-32 checksums, as used by snapshot files, backups and the rows of state databases.

/// Extends a CRC-32 by `parts`.
pub(in crate::store) fn extend_checksum(checksum: u32, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

/// Decodes a little-endian checksum or length from exactly 4 bytes.
pub(in crate::store) fn number(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes.try_into().expect("numbers are read from 4 bytes"))
}
