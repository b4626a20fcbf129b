//! Verifies a webhook, before anything of it enters the log.

use bytes::Bytes;

use super::Endpoints;
use crate::description::WebhookDeclaration;
use crate::protocol::outbound::header_bytes;
use crate::protocol::{Delivery, Headers, MAX_HTTP_HEADER_BYTES, MAX_WEBHOOK_BYTES};
use crate::sys::clock::since_epoch;

/// A webhook as it has arrived.
pub(crate) struct Webhook {
    pub(crate) kind: String,
    pub(crate) headers: Headers,
    pub(crate) body: Bytes,
}

impl Webhook {
    /// Returns what the service gets, or why the webhook is refused.
    pub(crate) async fn verify(
        self,
        declaration: WebhookDeclaration,
        cluster: &str,
        endpoints: &Endpoints,
    ) -> Result<Delivery, String> {
        let Self { kind, mut headers, body } = self;
        if body.len() > MAX_WEBHOOK_BYTES {
            return Err(format!("its body has more than {MAX_WEBHOOK_BYTES} bytes"));
        }

        headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
        let secret = endpoints.webhook(cluster, &declaration.secret)?;
        let id = secret.scheme.verify(&secret.file.get().await?.keys, &headers, &body, since_epoch().as_secs())?;

        headers.retain(|(name, _)| declaration.headers.iter().any(|declared| declared.eq_ignore_ascii_case(name)));
        if header_bytes(&headers) > MAX_HTTP_HEADER_BYTES {
            return Err(format!("its declared headers have more than {MAX_HTTP_HEADER_BYTES} bytes"));
        }
        Ok(Delivery { kind, secret: declaration.secret, id, headers, body })
    }
}
