//! Kinds of webhook.

use super::Delivery;
use super::message::{Body, Headers, headers_type};
use crate::description::schema::check_public_name;
use crate::description::{Declaration, TimerSource};
use crate::timer::{check_data, due_data};
use crate::types::Type;

/// The data of the timer that delivers a webhook.
type Data = (String, Headers, Body);

/// A kind of webhook, which a provider posts to `/v1/CLUSTER/webhooks/NAME`. See [the example](super#webhooks).
///
/// The handler is a [timer](crate::Timer): it commits once, and is retried if it panics.
#[derive(Debug)]
pub struct WebhookKind {
    pub(crate) name: &'static str,
    secret: &'static str,
    headers: &'static [&'static str],
}

impl WebhookKind {
    /// Declares a kind of webhook. Its name follows the rules of a [stream's](super::Stream::new), and no kind of timer
    /// or request may have the same. `secret` is a name in the configuration of the nodes.
    #[must_use]
    pub const fn new(name: &'static str, secret: &'static str) -> Self {
        check_public_name(name);
        check_public_name(secret);
        Self { name, secret, headers: &[] }
    }

    /// Declares the headers that the handler gets, in lower case. There can be 32.
    #[must_use]
    pub const fn headers(self, headers: &'static [&'static str]) -> Self {
        Self { headers, ..self }
    }

    /// Decodes a due timer into a delivery. Returns `None` if the timer is of another kind.
    ///
    /// # Panics
    /// Panics if the timer has the name of this kind, but other data.
    #[must_use]
    pub fn due(&self, name: &str, data: &[u8]) -> Option<Delivery> {
        let (id, headers, Body(body)): Data = due_data(self.name, name, data)?;
        Some(Delivery { id, headers, body })
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn declaration(&self) -> Declaration {
        let source = TimerSource::Webhook { secret: self.secret, headers: self.headers };
        Declaration::Timer(self.name, data_type, check_data::<Data>, source)
    }
}

fn data_type() -> Type {
    Type::Tuple(vec![Type::String, headers_type(), Type::Bytes])
}
