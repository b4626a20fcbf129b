//! What a backup or a segment of an archive says about its entries.
//!
//! Both formats have a list of rulings, and no room for further fields. Those are therefore stored in the list, as the
//! messages of rulings on entry 0. No log has that entry, so earlier releases ignore them, and can still read the file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::machine::Ruling;
use crate::protocol::{BackendFault, GuestFault};
use crate::types::{HashChain, Index};

/// Maximum length of an engine's name, in bytes.
const MAX_ENGINE_BYTES: usize = 200;

/// How to apply the entries of a file, and how to check the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(Index, Ruling)>", into = "Vec<(Index, Ruling)>")]
pub struct ReplayNotes {
    /// How to apply the entries on which the component has failed.
    pub rulings: BTreeMap<Index, Ruling>,
    /// The engine that has computed the file's hash chain, if that is known.
    pub engine: Option<String>,
    /// In the backup of a stopped node: the entry at which the node has last recorded the hash chain, and that chain.
    pub recorded: Option<(Index, HashChain)>,
    /// In a segment: the archive still needs a base whose snapshot covers this entry.
    pub awaited_snapshot: Option<Index>,
}

impl ReplayNotes {
    /// Collects rulings, oldest first. As in a machine, the first one on an entry counts.
    #[must_use]
    pub fn of(rulings: Vec<(Index, Ruling)>) -> Self {
        let mut notes = Self::default();
        for (on, ruling) in rulings {
            notes.rulings.entry(on).or_insert(ruling);
        }
        notes
    }

    /// Whether a ruling skips this entry. The component of a skipped upgrade might be missing.
    #[must_use]
    pub fn skips(&self, entry: Index) -> bool {
        matches!(self.rulings.get(&entry), Some(Ruling::Skip(_)))
    }

    /// Reads a field from its message. One that is unknown or invalid is ignored.
    fn read_field(&mut self, message: &str) {
        let index = |text: &str| text.parse().ok().map(Index);
        let chain = |text: &str| u128::from_str_radix(text, 16).ok().map(HashChain);
        // The name goes into error messages.
        let is_plain = |name: &str| name.len() <= MAX_ENGINE_BYTES && name.bytes().all(|it| matches!(it, b' '..=b'~'));

        match message.split_once(' ') {
            Some(("engine", name)) if is_plain(name) => self.engine = Some(name.to_owned()),
            Some(("recorded", text)) => {
                self.recorded = text.split_once(' ').and_then(|(at, it)| index(at).zip(chain(it)))
            }
            Some(("awaited-snapshot", at)) => self.awaited_snapshot = index(at),
            _ => {}
        }
    }
}

impl From<Vec<(Index, Ruling)>> for ReplayNotes {
    fn from(stored: Vec<(Index, Ruling)>) -> Self {
        let (fields, rulings): (Vec<_>, Vec<_>) = stored.into_iter().partition(|(on, _)| *on == Index::ZERO);
        let mut notes = Self::of(rulings);
        for (_, field) in fields {
            if let Ruling::Skip(BackendFault { message, .. }) = field {
                notes.read_field(&message);
            }
        }
        notes
    }
}

impl From<ReplayNotes> for Vec<(Index, Ruling)> {
    fn from(ReplayNotes { rulings, engine, recorded, awaited_snapshot }: ReplayNotes) -> Self {
        let messages = [
            engine.map(|name| format!("engine {name}")),
            recorded.map(|(at, chain)| format!("recorded {} {:x}", at.0, chain.0)),
            awaited_snapshot.map(|at| format!("awaited-snapshot {}", at.0)),
        ];
        let as_ruling = |message| (Index::ZERO, Ruling::Skip(BackendFault { kind: GuestFault::Trap, message }));
        messages.into_iter().flatten().map(as_ruling).chain(rulings).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn stored(messages: &[&str]) -> Vec<u8> {
        let skip =
            |message: &&str| Ruling::Skip(BackendFault { kind: GuestFault::Trap, message: (*message).to_owned() });
        let fields = messages.iter().map(|message| (Index::ZERO, skip(message)));
        codec::encode(&Vec::from_iter(fields.chain([(Index(3), Ruling::Keep)])))
    }

    #[test]
    fn the_stored_form_is_a_list_of_rulings_and_is_frozen() {
        let notes = ReplayNotes {
            rulings: [(Index(3), Ruling::Keep)].into(),
            engine: Some("zraft 1 on macos".to_owned()),
            recorded: Some((Index(12), HashChain(0xab))),
            awaited_snapshot: Some(Index(10)),
        };
        let bytes = stored(&["engine zraft 1 on macos", "recorded 12 ab", "awaited-snapshot 10"]);
        assert_eq!(codec::encode(&notes), bytes);
        assert_eq!(codec::decode::<ReplayNotes>(&bytes).unwrap(), notes);
    }

    #[test]
    fn unknown_fields_and_names_with_control_characters_are_ignored() {
        let notes: ReplayNotes = codec::decode(&stored(&["of-a-later-release 1", "", "engine \x1b[2J"])).unwrap();
        assert_eq!(notes, ReplayNotes::of(vec![(Index(3), Ruling::Keep)]));
    }
}
