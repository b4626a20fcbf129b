//! A page that is encoded once, however many consumers get it.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::codec;
use crate::protocol::{Page, StreamRefusal};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct SharedPage {
    page: Page,
    /// The answer for those that know the format.
    answer: Arc<OnceLock<Bytes>>,
}

impl SharedPage {
    /// Encodes the answer to a poll, without the format if the consumer has it.
    pub(crate) fn answer(&self, known_format: u64) -> Bytes {
        let encode = |page: &Page| codec::encode(&Ok::<_, StreamRefusal>(page)).into();
        if self.format_id != known_format {
            return encode(&self.page);
        }
        self.answer.get_or_init(|| encode(&Page { format: Bytes::new(), ..self.page.clone() })).clone()
    }
}

impl From<Page> for SharedPage {
    fn from(page: Page) -> Self {
        Self { page, answer: Arc::default() }
    }
}

impl Deref for SharedPage {
    type Target = Page;

    fn deref(&self) -> &Page {
        &self.page
    }
}
