//! Restores a backend from the chunks of a snapshot, in a component and in the test cluster alike.

use super::{Backend, Migration, OldState};
use crate::snapshot::FinishSerde;
use crate::{Origin, SerdeWriter};

/// A restore in progress.
pub(crate) enum Restore<B: Backend> {
    Serde(SerdeWriter, FinishSerde<B>),
    Custom(B::Writer),
    Migration(SerdeWriter, Migration<B>, Origin),
}

impl<B: Backend> Restore<B> {
    pub(crate) fn begin(origin: Origin) -> Result<Self, String> {
        B::accept(&origin)?;

        // None has the build's own version: `check_migrations` has seen to that.
        if let Some((_, migrate)) = B::MIGRATIONS.iter().find(|(from, _)| *from == origin.version) {
            return Ok(Self::Migration(SerdeWriter::default(), *migrate, origin));
        }
        Ok(match B::FINISH_SERDE {
            Some(finish) => Self::Serde(SerdeWriter::default(), finish),
            None => Self::Custom(B::begin(&origin)?),
        })
    }

    pub(crate) fn push(&mut self, chunk: Vec<u8>) -> Result<(), String> {
        match self {
            Self::Serde(writer, _) | Self::Migration(writer, ..) => writer.push(&chunk),
            Self::Custom(writer) => B::take_chunk(writer, chunk)?,
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<B, String> {
        match self {
            Self::Serde(writer, finish) => finish(writer),
            Self::Custom(writer) => B::finish(writer),
            Self::Migration(writer, migrate, origin) => migrate(OldState(writer), &origin)
                .map_err(|error| format!("the migration from '{}' has failed: {error}", origin.version)),
        }
    }
}
