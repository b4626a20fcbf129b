//! A doubly linked list of numbered positions that can be removed and then restored in reverse order ("dancing links").

/// The positions `0..places` in order. Position `places` is the sentinel, which links the last to the first.
pub struct Links {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Links {
    pub fn new(places: usize) -> Self {
        let count = places + 1;
        Self {
            next: (0..count).map(|place| (place + 1) % count).collect(),
            previous: (0..count).map(|place| (place + count - 1) % count).collect(),
        }
    }

    /// Returns the first position that has not been removed, or the sentinel.
    pub fn first(&self) -> usize {
        self.next[self.next.len() - 1]
    }

    /// Returns the position after `place`, or the sentinel.
    pub fn behind(&self, place: usize) -> usize {
        self.next[place]
    }

    pub fn take_out(&mut self, place: usize) {
        let (previous, next) = (self.previous[place], self.next[place]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    /// Undoes the latest `take_out`.
    pub fn put_back(&mut self, place: usize) {
        let (previous, next) = (self.previous[place], self.next[place]);
        self.next[previous] = place;
        self.previous[next] = place;
    }
}
