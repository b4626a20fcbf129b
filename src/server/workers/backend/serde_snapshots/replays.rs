//! Decides whether a snapshot may come from an image.
//!
//! An image also has what snapshots lose. So some snapshots are built from the previous one and the log instead, which
//! must lead to the same hash chain: the first ones of an instance, those after a failure, and one of every few.

/// Between two snapshots from the log, at most this many come from images, and none once they add up to this size.
pub(crate) const MAX_IN_A_ROW: u32 = 63;
const MAX_BYTES_IN_A_ROW: u64 = 256 << 20;

#[derive(Default)]
pub(crate) struct Replays {
    /// The number and the size of the snapshots since the last one from the log. `None` if the next must be such a one.
    in_a_row: Option<(u32, u64)>,
}

impl Replays {
    /// The next snapshot must come from the log.
    pub(crate) fn require(&mut self) {
        self.in_a_row = None;
    }

    pub(super) fn is_due(&self) -> bool {
        self.in_a_row.is_none_or(|(count, size_bytes)| count >= MAX_IN_A_ROW || size_bytes >= MAX_BYTES_IN_A_ROW)
    }

    pub(super) fn snapshot_taken(&mut self, size_bytes: u64, is_replayed: bool) {
        self.in_a_row = if is_replayed {
            Some((0, 0))
        } else {
            self.in_a_row.map(|(count, total_bytes)| (count.saturating_add(1), total_bytes.saturating_add(size_bytes)))
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_large_snapshots_in_a_row_come_from_images() {
        let mut replays = Replays::default();
        let are_replayed = [(); 5].map(|()| {
            let is_replayed = replays.is_due();
            replays.snapshot_taken(200 << 20, is_replayed);
            is_replayed
        });
        assert_eq!(are_replayed, [true, false, false, true, false]);
    }
}
