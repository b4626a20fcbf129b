//! The message with which a push delivers one event, as Standard Webhooks specifies.

use std::sync::Arc;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use data_encoding::{BASE64, HEXLOWER};
use serde_json::json;

use crate::codec;
use crate::description::streams::EventFormat;
use crate::machine::Push;
use crate::protocol::{HttpRequest, Record};
use crate::types::Digest;

/// One event of an entry. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) record: Arc<Record>,
    /// Which of the record's events it is.
    pub(super) position: usize,
    /// `None` for a backend, whose events are bytes.
    pub(super) format: Option<Arc<EventFormat>>,
}

impl Message {
    /// The ID covers the contents, because a restored cluster can have other events at the same index.
    pub(super) fn id(&self, push: &Push) -> String {
        let Record { index, time_ms, .. } = *self.record;
        let digest = Digest::of(&codec::encode(&(push.salt, index, time_ms, self.position, self.event())));
        format!("msg_{}", HEXLOWER.encode(&digest.0[..16]))
    }

    /// Fails if the event does not have its format.
    pub(super) fn request(&self, cluster: &str, push: &Push) -> Result<HttpRequest, String> {
        let Record { index, time_ms, .. } = *self.record;
        let time = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
        let mut body = json!({
            "type": push.stream,
            "timestamp": time.to_rfc3339_opts(SecondsFormat::Millis, true),
            "cluster": cluster,
            "index": index.0,
            "position": self.position,
        });
        if let Some(format) = &self.format {
            body["data"] = format.to_json(self.event())?;
        } else {
            body["data"] = json!(BASE64.encode(self.event()));
            body["base64"] = json!(true);
        }

        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Ok(HttpRequest { method: "POST".to_owned(), path: push.path.clone(), headers, body: body.to_string().into() })
    }

    fn event(&self) -> &Bytes {
        &self.record.events[self.position]
    }
}
