//! What the code of [`api`](macro@crate::api) and of `#[derive(Backend)]` calls. Not part of the API.

pub(crate) mod call;

use std::any::Any;
use std::cell::Cell;
use std::marker::PhantomData;
use std::mem::discriminant;

pub use serde;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use crate::{Apply, Backend, Call, Decode, Encode, Json, Query, Session};

const JSON_ADVICE: &str = r#"; a call is JSON, such as "name" or {"name": {"argument": 1}}"#;

/// A reply, or a refusal.
pub type Reply = Result<Encoded, String>;

/// Calls the methods of the backend `B` for the messages of an API.
pub trait Dispatch<B> {
    /// Whether any method takes a session.
    const HAS_EPHEMERAL_CALLS: bool;

    /// Runs a command.
    fn apply(backend: &mut B, command: &[u8], at: &mut Apply) -> Reply;

    /// Runs a query.
    fn query(backend: &B, query: &[u8], at: &mut Query) -> Reply;
}

impl<B, Calls: Dispatch<B>> Dispatch<B> for PhantomData<Calls> {
    const HAS_EPHEMERAL_CALLS: bool = Calls::HAS_EPHEMERAL_CALLS;

    fn apply(backend: &mut B, command: &[u8], at: &mut Apply) -> Reply {
        Calls::apply(backend, command, at)
    }

    fn query(backend: &B, query: &[u8], at: &mut Query) -> Reply {
        Calls::query(backend, query, at)
    }
}

/// A backend that was derived.
pub trait Serves: Backend<Codec = Codec, Command = Vec<u8>, Query = Vec<u8>, Reply = Encoded> {
    /// Its API.
    type Api;
}

/// Passes on bytes, since each call has types of its own.
#[derive(Debug)]
pub enum Codec {}

/// A reply in JSON. The cell lets [`Encode`] take it instead of copying it.
pub struct Encoded(Cell<Vec<u8>>);

impl Decode<Vec<u8>> for Codec {
    fn decode(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        Ok(bytes)
    }
}

impl Encode<Vec<u8>> for Codec {
    fn encode(bytes: &Vec<u8>) -> Result<Vec<u8>, String> {
        Ok(bytes.clone())
    }
}

impl Decode<Encoded> for Codec {
    fn decode(bytes: Vec<u8>) -> Result<Encoded, String> {
        Ok(Encoded(Cell::new(bytes)))
    }
}

impl Encode<Encoded> for Codec {
    fn encode(reply: &Encoded) -> Result<Vec<u8>, String> {
        Ok(reply.0.take())
    }
}

impl Encoded {
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0.into_inner()
    }
}

/// How a reply is written, if it must look like the variant of an enum.
#[derive(Clone, Copy, Debug)]
pub enum Tag {
    /// As it is.
    None,
    /// As a variant without data.
    Alone(&'static str),
    /// As the data of a variant.
    Around(&'static str),
}

struct Tagged<'a, T>(&'a T, Tag);

impl<T: Serialize> Serialize for Tagged<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.1 {
            Tag::None => self.0.serialize(serializer),
            Tag::Alone(tag) => serializer.serialize_unit_variant("Reply", 0, tag),
            Tag::Around(tag) => serializer.serialize_newtype_variant("Reply", 0, tag, self.0),
        }
    }
}

/// `IS_RESULT` is the inherent constant if `R` is a `Result`, and otherwise that of [`OtherReply`].
#[derive(Debug)]
pub struct ReplyType<R>(PhantomData<R>);

impl<T, E> ReplyType<Result<T, E>> {
    /// The macro recognizes a `Result` only by its name.
    pub const IS_RESULT: bool = true;
}

/// The fallback for any other type.
pub trait OtherReply {
    /// It is none.
    const IS_RESULT: bool = false;
}

impl<R> OtherReply for ReplyType<R> {}

/// The `init` of a backend that names none.
pub fn default<B: Default>(config: &[u8]) -> Result<B, String> {
    if config.is_empty() { Ok(B::default()) } else { Err("the backend takes no config".to_owned()) }
}

/// Decodes a message. `what` is its kind, for the refusal.
pub fn decode<M: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<M, String> {
    // One check of the whole text is quicker than one for each name in it.
    let text = str::from_utf8(bytes).map_err(|error| format!("malformed {what}: {error}{JSON_ADVICE}"))?;
    serde_json::from_str(text).or_else(|error| {
        let error = match other_form(bytes).map(serde_json::from_value) {
            Some(Ok(message)) => return Ok(message),
            // That names a missing argument.
            Some(Err(error)) if bytes.trim_ascii_start().starts_with(b"\"") => error,
            _ => error,
        };
        let advice = if error.is_syntax() { JSON_ADVICE } else { "" };
        Err(format!("malformed {what}: {error}{advice}"))
    })
}

/// Turns `"name"` into `{"name": {}}`, and back. Clients and backends of both forms exist while a call gains its first
/// optional argument.
fn other_form(bytes: &[u8]) -> Option<Value> {
    match serde_json::from_slice(bytes).ok()? {
        Value::String(name) => Some(json!({ name: {} })),
        Value::Object(call) if call.len() == 1 => {
            call.into_iter().find(|(_, arguments)| *arguments == json!({})).map(|(name, _)| name.into())
        }
        _ => None,
    }
}

/// Decodes an argument, and refuses a field that it does not have, at any depth.
pub fn strict<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    let mut unknown = None;
    let value = serde_ignored::deserialize(deserializer, |path| _ = unknown.get_or_insert_with(|| path.to_string()))?;
    unknown.map_or(Ok(value), |path| Err(D::Error::custom(format_args!("unknown field `{path}`"))))
}

/// Returns the session of an ephemeral call.
pub fn session(at: &Apply, call: &str) -> Result<Session, String> {
    at.session()
        .map(Session)
        .ok_or_else(|| format!("malformed command: `{call}` must be sent as ephemeral, in a session"))
}

/// Refuses an ordinary call that was sent as ephemeral, whose data would stay.
pub fn no_session(at: &Apply, call: &str) -> Result<(), String> {
    at.session().map_or(Ok(()), |_| Err(format!("malformed command: `{call}` cannot be sent as ephemeral")))
}

/// Encodes a reply. A refusal would pass for the method's own error, so this panics, which undoes a command.
pub fn reply<R: Serialize>(reply: &R, tag: Tag) -> Reply {
    let bytes =
        Json::encode(&Tagged(reply, tag)).unwrap_or_else(|error| panic!("the reply cannot be encoded: {error}"));
    Ok(Encoded(Cell::new(bytes)))
}

/// Encodes an error as JSON. A `String` is the refusal as it is.
pub fn refusal<E: Serialize + 'static>(error: E) -> String {
    if let Some(text) = (&error as &dyn Any).downcast_ref::<String>() {
        return text.clone();
    }
    match Json::encode(&error) {
        Ok(json) => String::from_utf8(json).expect("JSON is text"),
        Err(reason) => format!("the backend's error cannot be encoded: {reason}"),
    }
}

/// Encodes a message.
pub fn encode<M: Serialize>(message: &M) -> Result<Vec<u8>, String> {
    Json::encode(message)
}

/// Encodes a message without its name, unless the backend would take it for another call.
pub fn encode_untagged<M: Serialize + DeserializeOwned>(message: &M) -> Result<Vec<u8>, String> {
    let bytes = encode(message)?;
    let is_same = serde_json::from_slice(&bytes).is_ok_and(|read: M| discriminant(&read) == discriminant(message));
    if is_same { Ok(bytes) } else { Err("without its name, it would not be read as this call".to_owned()) }
}

/// Builds a call.
pub fn call<A, K, O>(message: Result<Vec<u8>, String>, decode: call::Decoder<O>) -> Call<A, K, O> {
    (message, decode, PhantomData)
}

/// Decodes the outcome of a method that has no error.
pub fn decode_reply<R: DeserializeOwned>(reply: Result<&[u8], &str>, tag: Tag) -> Result<(R,), String> {
    let bytes = reply?;
    let inner = match tag {
        Tag::None => Some(bytes),
        Tag::Alone(tag) => {
            serde_json::from_slice(bytes).is_ok_and(|found: String| found == tag).then_some(&b"null"[..])
        }
        Tag::Around(tag) => {
            let before = format!("{{{}:", Value::from(tag));
            bytes.strip_prefix(before.as_bytes()).and_then(|rest| rest.strip_suffix(b"}"))
        }
    };
    let inner = inner.ok_or("it is that of another call")?;
    serde_json::from_slice(inner).map(|reply| (reply,)).map_err(|error| error.to_string())
}

/// Decodes the outcome of a method that returns a `Result`.
pub fn decode_result<R, E>(reply: Result<&[u8], &str>, tag: Tag) -> Result<Result<R, E>, String>
where
    R: DeserializeOwned,
    E: DeserializeOwned + 'static,
{
    let Err(refusal) = reply else { return decode_reply(reply, tag).map(|(reply,)| Ok(reply)) };
    match (Box::new(refusal.to_owned()) as Box<dyn Any>).downcast() {
        Ok(text) => Ok(Err(*text)),
        Err(_) => serde_json::from_str(refusal).map(Err).map_err(|_| refusal.to_owned()),
    }
}
