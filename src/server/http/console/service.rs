//! `/console/outline` and `/console/rows`: the functions, tables, rows and timers of a service.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use data_encoding::BASE64;
use serde::Deserialize;
use serde_json::{Map, json};

use crate::client::{LightSession, Service, SessionError};
use crate::description::{Description, ItemJson};
use crate::interface::json::{MAX_JSON_TEXT_BYTES, with_member};
use crate::protocol::{DataItem, DataRead};
use crate::server::http::console::inspection::{Everything, Inspection, private_json};
use crate::server::http::problem::Problem;

/// Maximum number of rows or timers on a page.
const MAX_PAGE_ITEMS: usize = 20;

/// A page ends early once its items have this many bytes.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// Time limit for reading from a cluster.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
pub(super) struct PageRequest {
    /// `None` for the timers.
    table: Option<String>,
    /// The cursor from the previous page: its last timer's name, or its last key in base64.
    after: Option<String>,
}

/// Lists the functions with their rules, and the tables.
pub(super) async fn outline(Inspection { client, peer, .. }: Inspection<Everything>) -> Result<Response, Problem> {
    let tables = in_time(client.tables(&peer, 1, READ_TIMEOUT)).await?;
    let service = Service::new(LightSession::new(client, vec![peer])).await;
    let interface = service.map_err(|error| unavailable(error.to_string()))?.interface();
    let with_rule = |name: &String| {
        let rule = interface.rules.as_ref().and_then(|rules| rules.functions.get(name));
        (name.clone(), json!(rule.map(|rule| json!({ "kind": rule.kind, "callers": rule.callers.to_string() }))))
    };
    let functions: Map<_, _> = interface.functions.keys().map(with_rule).collect();
    let tables: Vec<_> = tables.sizes.iter().map(|table| &table.name).collect();
    Ok(private_json(&json!({ "functions": functions, "tables": tables })))
}

/// Returns a page of a table, or of the timers.
pub(super) async fn rows(Inspection { client, peer, wanted }: Inspection<PageRequest>) -> Result<Response, Problem> {
    let read = wanted.into_read()?;
    let page = in_time(async {
        let mut download = client.read_data(&peer, read, READ_TIMEOUT).await?;
        let (mut items, mut bytes, mut has_more) = (Vec::new(), 0, false);
        while !has_more && let Some(part) = download.next().await? {
            for item in part {
                has_more = items.len() == MAX_PAGE_ITEMS || bytes >= MAX_PAGE_BYTES;
                if !has_more {
                    bytes += item.size_bytes();
                    items.push(item);
                }
            }
        }
        let next = items.last().filter(|_| has_more).map(cursor);
        let page = json!({ "index": download.index().0, "next": next });
        Ok(items_to_text(&items, download.description()).map(|items| with_member(&page, "items", &items)))
    });
    Ok(private_json(&page.await??))
}

/// Writes the items as a JSON array.
fn items_to_text(items: &[DataItem], description: Option<&Description>) -> Result<String, Problem> {
    let unreadable = |error| Problem::new(StatusCode::BAD_GATEWAY, format!("a row cannot be shown: {error}"));
    let mut texts = Vec::new();
    let mut left_bytes = MAX_JSON_TEXT_BYTES;
    for item in items {
        let json = description.map_or_else(|| ItemJson::guessed(item), |it| ItemJson::described(item, it));
        let text = json.into_text(left_bytes).map_err(unreadable)?;
        left_bytes = left_bytes.saturating_sub(text.len());
        texts.push(text);
    }
    Ok(["[", &texts.join(","), "]"].concat())
}

impl PageRequest {
    fn into_read(self) -> Result<DataRead, Problem> {
        // One more, which shows whether there is another page.
        let limit = MAX_PAGE_ITEMS as u64 + 1;
        let Some(table) = self.table else { return Ok(DataRead::Timers { after: self.after, limit }) };
        let prefix = [table.as_bytes(), &[0]].concat();
        let Some(after) = self.after else { return Ok(DataRead::prefix(&prefix, limit)) };
        let last = BASE64.decode(after.as_bytes()).ok().filter(|key| key.starts_with(&prefix));
        let last = last.ok_or_else(|| Problem::new(StatusCode::BAD_REQUEST, "the cursor is not of this table"))?;
        let start = Bytes::from([&last[..], &[0]].concat());
        Ok(DataRead::Keys { start, end: DataRead::end_of(&prefix), is_reversed: false, limit })
    }
}

fn cursor(item: &DataItem) -> String {
    match item {
        DataItem::Key { key, .. } => BASE64.encode(key),
        DataItem::Timer { name, .. } => name.clone(),
    }
}

async fn in_time<T>(reading: impl Future<Output = Result<T, SessionError>>) -> Result<T, Problem> {
    match tokio::time::timeout(READ_TIMEOUT, reading).await {
        Ok(Ok(read)) => Ok(read),
        Ok(Err(SessionError::Failed(error))) => Err(error.into()),
        Ok(Err(error)) => Err(unavailable(error.to_string())),
        Err(_) => Err(unavailable(format!("the cluster did not answer within {} s", READ_TIMEOUT.as_secs()))),
    }
}

fn unavailable(reason: String) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, reason)
}
