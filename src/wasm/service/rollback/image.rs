//! A copy of a memory as it was after the start.

use crate::wasm::limits::MAX_COMPONENT_BYTES;

/// Maximum size of the pages of an image that are not all zeros, in bytes. Only a start that computes its data can
/// exceed it.
const MAX_IMAGE_BYTES: usize = MAX_COMPONENT_BYTES;

/// The contents of a memory, by page of the operating system.
pub(super) struct Image {
    /// `None` for a page of zeros, as most are.
    pages: Vec<Option<Box<[u8]>>>,
    page_bytes: usize,
}

impl Image {
    /// Returns `None` if the image would be too large.
    pub(super) fn of(memory: &[u8], page_bytes: usize) -> Option<Self> {
        let zeros = vec![0; page_bytes];
        let mut room_bytes = MAX_IMAGE_BYTES;
        let copy = |page: &[u8]| {
            if page == zeros {
                return Some(None);
            }
            room_bytes = room_bytes.checked_sub(page_bytes)?;
            Some(Some(page.into()))
        };
        let pages = memory.chunks_exact(page_bytes).map(copy).collect::<Option<_>>()?;
        Some(Self { pages, page_bytes })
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
