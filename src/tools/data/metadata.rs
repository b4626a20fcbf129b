//! The file beside a CSV export, with the marks that JSON lines carry themselves. Further columns would break programs
//! that load the export, such as PostgreSQL's `COPY`.

use std::fs::File;
use std::io::{BufReader, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::error::DataError;
use crate::description::{MAX_DESCRIPTION_BYTES, Marks};
use crate::store::{BackupFile, StoreError};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Metadata {
    pub(super) table: String,
    pub(super) marks: Marks,
}

impl Metadata {
    pub(super) fn path(csv: &Path) -> PathBuf {
        csv.with_added_extension("meta")
    }

    pub(super) fn save(&self, csv: &Path) -> Result<(), StoreError> {
        let mut file = BackupFile::create_ordinary(&Self::path(csv))?;
        file.write(format!("{}\n", serde_json::json!(self)).as_bytes())?;
        file.publish()
    }

    pub(super) fn load(csv: &Path) -> Result<Option<Self>, DataError> {
        let path = Self::path(csv);
        let read =
            |file: File| Ok(serde_json::from_reader(BufReader::new(file).take(2 * MAX_DESCRIPTION_BYTES as u64))?);
        match File::open(&path).and_then(read) {
            Ok(metadata) => Ok(Some(metadata)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DataError::Failed(format!(
                "cannot read {}: {error}; without it, the rows are taken for current ones and raise no IDs",
                path.display()
            ))),
        }
    }
}
