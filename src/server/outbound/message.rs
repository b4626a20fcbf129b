//! The message with which a push delivers one event, as Standard Webhooks specifies.

use std::sync::Arc;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use data_encoding::{BASE64, HEXLOWER};
use serde_json::json;

use crate::codec;
use crate::description::streams::EventFormat;
use crate::interface::json::{MAX_JSON_TEXT_BYTES, with_member};
use crate::machine::{EventPosition, Push};
use crate::protocol::{BlockingEvent, HttpRequest, Record};
use crate::types::Digest;
use crate::util::text::shorten;

/// How much of a blocking event an operator sees, in bytes.
const MAX_PREVIEW_BYTES: usize = 512;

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

    /// Fails if the event does not have its format, or is too large as JSON.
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
        if self.format.is_none() {
            body["base64"] = json!(true);
        }
        let body = with_member(&body, "data", &self.data()?);

        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Ok(HttpRequest { method: "POST".to_owned(), path: push.path.clone(), headers, body: body.into() })
    }

    pub(super) fn event_position(&self) -> EventPosition {
        EventPosition { index: self.record.index, position: self.position as u64 }
    }

    pub(super) fn describe(&self, name: &str, push: &Push) -> BlockingEvent {
        let mut preview = self.data().unwrap_or_else(|reason| reason);
        if preview.len() > MAX_PREVIEW_BYTES {
            preview = format!("{}…", shorten(&preview, MAX_PREVIEW_BYTES));
        }
        let EventPosition { index, position } = self.event_position();
        BlockingEvent { push: name.to_owned(), id: self.id(push), index, position, preview }
    }

    /// The event as JSON.
    fn data(&self) -> Result<String, String> {
        match &self.format {
            Some(format) => format.to_text(self.event(), MAX_JSON_TEXT_BYTES),
            None => Ok(json!(BASE64.encode(self.event())).to_string()),
        }
    }

    fn event(&self) -> &Bytes {
        &self.record.events[self.position]
    }
}
