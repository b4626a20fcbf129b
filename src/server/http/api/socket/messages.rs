//! The messages on a socket. `docs/reference/websocket.md` lists them.

use std::time::Duration;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use crate::client::SessionTicket;
use crate::interface::MAX_FUNCTION_NAME_BYTES;
use crate::interface::json::{CompactJson, JsonRef};
use crate::server::http::api::error::ApiError;
use crate::server::http::api::socket::session::parse_ticket;
use crate::types::{Index, SessionId};
use crate::util::text::shorten;

/// Maximum size of a message's ID, in bytes of JSON.
const MAX_ID_BYTES: usize = 128;

/// Maximum size of the reason for a refusal, in bytes. It can quote the message, and is kept until the log has settled
/// the call.
const MAX_REASON_BYTES: usize = 1 << 10;

/// A message from the client.
#[derive(Debug, PartialEq)]
pub(super) struct ClientMessage {
    /// The ID as JSON, or `null` if the message has no usable one.
    pub(super) id: String,
    pub(super) request: ClientRequest,
}

#[derive(Debug, PartialEq)]
pub(super) enum ClientRequest {
    Call(Call),
    Query {
        function: String,
        arguments: CompactJson,
    },
    Live {
        function: String,
        arguments: CompactJson,
    },
    Cancel,
    Resume(Resumption),
    Renew {
        token: String,
    },
    Ping,
    /// The message is not a call, and is invalid for this reason.
    Invalid(String),
}

#[derive(Debug, PartialEq)]
pub(super) struct Call {
    /// Empty if it cannot be read.
    pub(super) function: String,
    /// The arguments, or why the message is invalid. The client has counted the call either way.
    pub(super) arguments: Result<CompactJson, String>,
    pub(super) is_ephemeral: bool,
    /// The number of the last call whose answer the client has received, if the client reports it.
    pub(super) answered: Option<u64>,
}

/// A request to resume a session.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Resumption {
    pub(super) ticket: SessionTicket,
    /// How many calls the client has sent in the session.
    pub(super) calls: u64,
    /// How many of them were answered. The client resends the others.
    pub(super) answered: u64,
    /// Never lower than that of an earlier attempt.
    pub(super) epoch: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    id: CompactJson,
    call: Option<String>,
    query: Option<String>,
    live: Option<String>,
    #[serde(default)]
    cancel: bool,
    #[serde(default)]
    ping: bool,
    #[serde(default = "CompactJson::empty_array")]
    arguments: CompactJson,
    #[serde(default)]
    ephemeral: bool,
    resume: Option<String>,
    token: Option<String>,
    // 32 bits, so that arithmetic on them cannot overflow.
    calls: Option<u32>,
    answered: Option<u32>,
    epoch: Option<u32>,
}

impl ClientMessage {
    pub(super) fn parse(text: &str) -> Self {
        let fields = serde_json::from_str::<Fields>(text).map_err(|error| error.to_string());
        let parsed = fields.and_then(|fields| Ok(Self { id: id_text(&fields.id)?, request: fields.request()? }));
        parsed.unwrap_or_else(|reason| Self::salvage(text, shorten(&reason, MAX_REASON_BYTES).to_owned()))
    }

    /// Extracts from an invalid message what is needed to answer it and to number calls. Each member is parsed
    /// separately, because the others can be unrepresentable, such as half a surrogate pair.
    fn salvage(text: &str, reason: String) -> Self {
        #[derive(Deserialize)]
        struct Id {
            id: CompactJson,
        }
        #[derive(Deserialize)]
        struct Called<T> {
            call: Option<T>,
        }
        #[derive(Deserialize)]
        struct Answered {
            answered: u32,
        }
        fn read<T: DeserializeOwned>(text: &str) -> Option<T> {
            // serde would also accept an array for a struct.
            serde_json::from_str(text).ok().filter(|_| text.trim_start().starts_with('{'))
        }
        let id = read(text).and_then(|Id { id }| id_text(&id).ok()).unwrap_or_else(|| "null".to_owned());
        let request = match read(text) {
            Some(Called { call: Some(IgnoredAny) }) => ClientRequest::Call(Call {
                function: read(text)
                    .and_then(|Called { call }| call)
                    .filter(|name: &String| name.len() <= MAX_FUNCTION_NAME_BYTES)
                    .unwrap_or_default(),
                arguments: Err(reason),
                is_ephemeral: false,
                answered: read(text).map(|Answered { answered }| answered.into()),
            }),
            _ => ClientRequest::Invalid(reason),
        };
        Self { id, request }
    }
}

fn id_text(id: &CompactJson) -> Result<String, String> {
    let text = match id.root() {
        JsonRef::Number(number) => Some(number.to_string()),
        JsonRef::String(text) => Some(Value::from(text).to_string()),
        _ => None,
    };
    text.filter(|text| text.len() <= MAX_ID_BYTES)
        .ok_or_else(|| format!("'id' must be a number or a string of at most {MAX_ID_BYTES} bytes"))
}

impl Fields {
    fn request(self) -> Result<ClientRequest, String> {
        let Self {
            call, query, live, cancel, ping, resume, token, arguments, ephemeral, calls, answered, epoch, ..
        } = self;
        let answered = answered.map(u64::from);
        let kinds = [call.is_some(), query.is_some(), live.is_some(), resume.is_some(), token.is_some(), cancel, ping];
        let is_reading = query.is_some() || live.is_some();
        if kinds.into_iter().filter(|is_named| *is_named).count() != 1
            || is_reading && (ephemeral || answered.is_some())
        {
            let expected = "expected one of 'call', 'query', 'live', 'cancel', 'resume', 'token' and 'ping'; \
                            'ephemeral' and 'answered' are for calls";
            return Err(expected.to_owned());
        }
        if [&call, &query, &live].into_iter().flatten().any(|name| name.len() > MAX_FUNCTION_NAME_BYTES) {
            return Err(format!("the name of a function may have {MAX_FUNCTION_NAME_BYTES} bytes"));
        }
        Ok(if let Some(function) = call {
            ClientRequest::Call(Call { function, arguments: Ok(arguments), is_ephemeral: ephemeral, answered })
        } else if let Some(function) = query {
            ClientRequest::Query { function, arguments }
        } else if let Some(function) = live {
            ClientRequest::Live { function, arguments }
        } else if let Some(ticket) = resume {
            let (calls, answered) =
                calls.map(u64::from).zip(answered).ok_or("'resume' needs 'calls' and 'answered'")?;
            let ticket = parse_ticket(&ticket).ok_or("'resume' must be the ticket of a session")?;
            // Neither number ever decreases, so their sum partially orders the attempts of a client that sends no
            // epoch.
            let epoch = epoch.map_or(1 + calls + answered, u64::from);
            ClientRequest::Resume(Resumption { ticket, calls, answered, epoch })
        } else if let Some(token) = token {
            ClientRequest::Renew { token }
        } else if cancel {
            ClientRequest::Cancel
        } else {
            ClientRequest::Ping
        })
    }
}

/// The answer to a request that has no result.
pub(super) fn done(id: &str) -> String {
    result(id, None, "null")
}

/// A function's result, which must be JSON. `index` is the entry that ran the call, or the last entry that a
/// query's answer reflects.
pub(super) fn result(id: &str, index: Option<Index>, result: &str) -> String {
    let index = index.map(|Index(index)| format!(r#""index":{index},"#)).unwrap_or_default();
    [r#"{"id":"#, id, ",", &index, r#""result":"#, result, "}"].concat()
}

pub(super) fn error(id: &str, error: &ApiError) -> String {
    format!(r#"{{"id":{id},"error":{}}}"#, error.to_text())
}

/// The last answer of a live query.
pub(super) fn ended(id: &str, error: &ApiError) -> String {
    format!(r#"{{"id":{id},"error":{},"ended":true}}"#, error.to_text())
}

/// The end of a live query that the client has cancelled.
pub(super) fn cancelled(id: &str) -> String {
    format!(r#"{{"id":{id},"cancelled":true}}"#)
}

/// Announces a new session, with its ticket and the time within which it can be resumed.
pub(super) fn opened(SessionId(id): SessionId, ticket: &str, timeout: Duration) -> String {
    let timeout_ms = timeout.as_millis() as u64;
    json!({ "session": "opened", "session_id": id, "ticket": ticket, "timeout_ms": timeout_ms }).to_string()
}

/// Reports the state of the session: `suspended` while the node cannot reach the cluster, so that other clients might
/// hold this session's locks, and then `resumed`.
pub(super) fn session(state: &str) -> String {
    json!({ "session": state }).to_string()
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::protocol::SessionSecret;

    fn parse(text: &str) -> (String, ClientRequest) {
        let ClientMessage { id, request } = ClientMessage::parse(text);
        (id, request)
    }

    #[test]
    fn messages_are_read() {
        let function = || "free".to_owned();
        let call = Call {
            function: function(),
            arguments: Ok(CompactJson::of(&json!(["a"])).unwrap()),
            is_ephemeral: true,
            answered: Some(3),
        };
        let text = r#"{"id":1,"call":"free","arguments":["a"],"ephemeral":true,"answered":3}"#;
        assert_eq!(parse(text), ("1".to_owned(), ClientRequest::Call(call)));
        let ticket = SessionTicket { session: SessionId(7), secret: SessionSecret(10) };
        let resume = |epoch| ClientRequest::Resume(Resumption { ticket, calls: 7, answered: 5, epoch });
        assert_eq!(parse(r#"{"id":1,"resume":"7.a","calls":7,"answered":5,"epoch":2}"#).1, resume(2));
        assert_eq!(parse(r#"{"id":1,"resume":"7.a","calls":7,"answered":5}"#).1, resume(13));
        let live = ClientRequest::Live { function: function(), arguments: CompactJson::empty_array() };
        assert_eq!(parse(r#"{"id":"a\"b","live":"free"}"#), (r#""a\"b""#.to_owned(), live));
        assert_eq!(parse(r#"{"id":1,"cancel":true}"#).1, ClientRequest::Cancel);
        assert_eq!(parse(r#"{"id":0,"ping":true}"#).1, ClientRequest::Ping);
    }

    #[test]
    fn a_large_invalid_call_is_truncated() {
        let long = "é".repeat(100_000);
        for text in [json!({ "id": 1, "call": long }), json!({ "id": 1, "call": "free", "ephemeral": long })] {
            let ClientRequest::Call(call) = parse(&text.to_string()).1 else { panic!("it is no call") };
            assert!(call.function.len() + call.arguments.unwrap_err().len() < 2 * MAX_REASON_BYTES);
        }
    }

    #[test]
    fn an_invalid_message_keeps_its_id() {
        let long_id = format!(r#"{{"id":"{}","cancel":true}}"#, "x".repeat(200));
        for (text, expected) in [
            ("", "null"),
            ("[1]", "null"),
            (&long_id, "null"),
            (r#"{"id":1}"#, "1"),
            (r#"{"id":1,"query":"free","ephemeral":true}"#, "1"),
            (r#"{"id":1,"query":"free","answered":1}"#, "1"),
            (r#"{"id":1,"query":"free","arguments":["\ud83d"]}"#, "1"),
            (r#"{"id":1,"resume":"7.a"}"#, "1"),
            (r#"{"id":1,"resume":"7","calls":7,"answered":5}"#, "1"),
        ] {
            assert!(matches!(parse(text), (id, ClientRequest::Invalid(_)) if id == expected), "{text}");
        }
    }

    #[test]
    fn an_invalid_call_is_still_a_call() {
        let deep = format!(r#"{{"id":1,"call":"free","arguments":{}{}}}"#, "[".repeat(999), "]".repeat(999));
        for (text, expected) in [
            (r#"{"call":"free"}"#, ("null", "free", None)),
            (r#"{"id":1,"call":"free","query":"free"}"#, ("1", "free", None)),
            (r#"{"id":1,"call":"free","answered":-1}"#, ("1", "free", None)),
            (r#"{"id":1,"call":"free","argument":[],"answered":2}"#, ("1", "free", Some(2))),
            (r#"{"arguments":["hi \ud83d",1e999],"id":1,"call":"free"}"#, ("1", "free", None)),
            (r#"{"id":1,"call":"\ud83d"}"#, ("1", "", None)),
            (&deep, ("1", "free", None)),
        ] {
            let (id, ClientRequest::Call(Call { function, arguments: Err(_), answered, .. })) = parse(text) else {
                panic!("{text}")
            };
            assert_eq!((id.as_str(), function.as_str(), answered), expected, "{text}");
        }
    }

    #[test]
    fn answers_are_json_with_the_id_of_the_request() {
        let read = |text: String| serde_json::from_str::<Value>(&text).unwrap();
        let id = json!("a\"b").to_string();
        assert_eq!(read(result(&id, Some(Index(7)), "[1]")), json!({ "id": "a\"b", "index": 7, "result": [1] }));
        assert_eq!(read(result("1", None, "null")), json!({ "id": 1, "result": null }));
        assert_eq!(read(cancelled("1")), json!({ "id": 1, "cancelled": true }));
        let problem = read(error("1", &ApiError::new(StatusCode::NOT_FOUND, "no such function")));
        assert_eq!((&problem["error"]["status"], &problem["error"]["applied"]), (&json!(404), &json!("no")));
    }
}
