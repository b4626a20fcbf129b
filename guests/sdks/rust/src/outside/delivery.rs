//! One delivery of a webhook.

use super::message::{self, Headers};

/// A webhook whose signature the node has verified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// The provider's ID of the delivery. For 7 days, the cluster drops others with the same ID.
    pub id: String,
    /// Those of the [declared headers](super::WebhookKind::headers) that were present, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body as the provider has sent it, of up to 512 KiB.
    pub body: Vec<u8>,
}

impl Delivery {
    /// Returns the first value of a declared header, whose name can be in any case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        message::header(&self.headers, name)
    }

    /// Creates a delivery without headers or a body, for a test.
    #[must_use]
    pub fn new(id: impl Into<String>) -> Self {
        Self { id: id.into(), headers: Headers::new(), body: Vec::new() }
    }

    /// Adds a header, for a test.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.to_owned()));
        self
    }

    /// Sets the body, for a test.
    #[must_use]
    pub fn with_body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..self }
    }
}
