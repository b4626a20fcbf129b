//! Stops a migration that makes no progress, by the rules of a node.

const MAX_PIECES: usize = 10_000;

/// A migration is stopped once this many pieces in a row have repeated their predecessor.
const MAX_REPEATS: usize = 10;

/// What one piece of a migration has done.
#[derive(Clone, Debug, Default)]
pub(super) struct Footprint {
    /// The keys that it has found, with their values.
    pub(super) found: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) written: Vec<Vec<u8>>,
}

impl Footprint {
    fn repeats(&self, other: &Self) -> bool {
        let has_same_keys = self.found.iter().map(|(key, _)| key).eq(other.found.iter().map(|(key, _)| key));
        self.found == other.found || has_same_keys && self.written == other.written
    }
}

/// Calls `piece` with its previous progress until it returns none. Returns the number of pieces.
pub(super) fn run_pieces(
    mut piece: impl FnMut(Option<Vec<u8>>) -> Result<(Option<Vec<u8>>, Footprint), String>,
) -> Result<usize, String> {
    let mut progress = None;
    let mut previous = Footprint::default();
    let mut repeats = 0;
    for count in 1..=MAX_PIECES {
        let (next, footprint) = piece(progress.clone())?;
        if next.is_none() {
            return Ok(count);
        }

        repeats = if next == progress && footprint.repeats(&previous) { repeats + 1 } else { 0 };
        if repeats == MAX_REPEATS {
            return Err("the migration makes no progress: delete the rows that are done, or return a cursor".to_owned());
        }
        progress = next;
        previous = footprint;
    }
    Err(format!("the migration is not complete after {MAX_PIECES} pieces: do more in each"))
}
