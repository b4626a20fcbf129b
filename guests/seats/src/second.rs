//! The second version of the service, which adds a lookup of holds by event. The new index needs a migration, because
//! it does not contain the holds written by the first version.

use zraft_service::{Index, Table};

use crate::exports::demo::seats::api::Ticket;
use crate::exports::zraft::service::migration;
use crate::{Hold, Seats};

/// Maximum number of rows that one step of the migration rewrites.
const PIECE: u32 = 1000;

const BY_EVENT: Index<String, u64, Hold> = Index::new("holds.event", |_, hold| hold.event.clone());
pub(crate) const HOLDS: Table<u64, Hold> = Table::new("holds").indexed(&[&BY_EVENT]);

pub(crate) fn held(event: &str) -> Vec<Ticket> {
    HOLDS.by(&BY_EVENT, event).map(|(id, hold)| Ticket { id, until_ms: hold.until_ms }).collect()
}

impl migration::Guest for Seats {
    fn migrate(_argument: Vec<u8>, progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
        Ok(HOLDS.rewrite(progress, PIECE))
    }
}
