//! A copy of a memory as it was after the start.

/// The contents of a memory, by page of the operating system.
pub(super) struct Image {
    /// `None` for a page of zeros, as most are.
    pages: Vec<Option<Box<[u8]>>>,
    page_bytes: usize,
}

impl Image {
    pub(super) fn of(memory: &[u8], page_bytes: usize) -> Self {
        let zeros = vec![0; page_bytes];
        let pages = memory.chunks_exact(page_bytes).map(|page| (page != zeros).then(|| page.into()));
        Self { pages: pages.collect(), page_bytes }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.pages.len() * self.page_bytes
    }

    /// Overwrites the page with this number in a memory of the image's size.
    pub(super) fn copy_page(&self, number: usize, memory: &mut [u8]) {
        let page = &mut memory[number * self.page_bytes..][..self.page_bytes];
        match &self.pages[number] {
            Some(bytes) => page.copy_from_slice(bytes),
            None => page.fill(0),
        }
    }
}
