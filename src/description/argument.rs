//! The argument of an upgrade. It travels where the log's entry has the argument of the migration,
//! whose format is fixed.

use bytes::Bytes;

use crate::codec;

/// Begins an argument that has more than the migration's. No command line can contain it.
const MARK: &[u8] = b"\0zraft:drop\0";

/// What an operator passes to an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeArgument {
    /// The tables, kinds of timer and fields (`table.field`) whose data the upgrade may delete, and the streams whose
    /// undelivered events it may. For a backend, it must be empty below feature level 8.
    pub drop: Vec<String>,
    /// The argument of the component's migration.
    pub migration: Option<Bytes>,
}

impl UpgradeArgument {
    /// Encodes it as the parameter `migration` of an upgrade or a canary.
    #[must_use]
    pub fn encode(&self) -> Option<Bytes> {
        if self.drop.is_empty() {
            return self.migration.clone();
        }
        Some([MARK, &codec::encode(&(&self.drop, &self.migration))].concat().into())
    }

    pub(crate) fn decode(argument: &Bytes) -> Self {
        match argument.strip_prefix(MARK).and_then(|rest| codec::decode(rest).ok()) {
            Some((drop, migration)) => Self { drop, migration },
            None => Self { drop: Vec::new(), migration: Some(argument.clone()) },
        }
    }
}
