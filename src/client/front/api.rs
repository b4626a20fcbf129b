//! The markers that say which component a cluster runs, and so which calls its handle has.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Error, ErrorKind, Result};
use crate::client::{Api, Bincode, Codec, Json, KvCommand, KvQuery, KvReply};

/// What a [`Cluster`](super::Cluster) can run: a backend with a [`CallsApi`] or any [`Api`], [`LockApi`] or [`ServiceApi`].
pub trait ClusterApi: sealed::Sealed {}

mod sealed {
    pub trait Sealed {
        const IS_SERVICE: bool = false;
    }
}

/// The API of a backend that defines its calls with `#[api]`. For a trait `Counter`, that names this type `CounterApi`.
pub type CallsApi<Calls> = PhantomData<Calls>;

/// A backend whose messages are these types, in JSON. For another encoding, implement [`Api`].
///
/// ```
/// /// The bundled counter: a command adds a number, and each reply is the sum.
/// type Counter = zraft::JsonApi<i64, (), i64>;
/// ```
#[derive(Debug)]
pub struct JsonApi<Command, Query, Reply>(PhantomData<fn(Command, Query) -> Reply>);

/// The bundled key-value store, [`KV`](crate::bundled::KV). It also holds elections.
#[derive(Debug)]
#[non_exhaustive]
pub struct KvApi;

/// The bundled fair locks, [`LOCK`](crate::bundled::LOCK).
#[derive(Debug)]
#[non_exhaustive]
pub struct LockApi;

/// Any service. Its functions are called by name.
#[derive(Debug)]
#[non_exhaustive]
pub struct ServiceApi;

impl<Command: Serialize, Query: Serialize, Reply: DeserializeOwned> Api for JsonApi<Command, Query, Reply> {
    type Codec = Json;
    type Command = Command;
    type Query = Query;
    type Reply = Reply;
}

impl Api for KvApi {
    type Codec = Bincode;
    type Command = KvCommand;
    type Query = KvQuery;
    type Reply = KvReply;
}

impl<A: Api> ClusterApi for A {}
impl<Calls> ClusterApi for CallsApi<Calls> {}
impl ClusterApi for LockApi {}
impl ClusterApi for ServiceApi {}

impl<A: Api> sealed::Sealed for A {}
impl<Calls> sealed::Sealed for CallsApi<Calls> {}
impl sealed::Sealed for LockApi {}
impl sealed::Sealed for ServiceApi {
    const IS_SERVICE: bool = true;
}

pub(super) fn encode<A: Api>(message: &impl Serialize) -> Result<Bytes> {
    A::Codec::encode(message).map(Bytes::from).map_err(unencodable)
}

pub(super) fn unencodable(reason: String) -> Error {
    Error::new(ErrorKind::InvalidInput, format!("the message cannot be encoded: {reason}"))
}

/// Decodes the reply to a query.
pub(super) fn decode<A: Api>(reply: &[u8]) -> Result<A::Reply> {
    A::Codec::decode(reply).map_err(undecodable)
}

/// Decodes the reply to a command.
pub(super) fn decode_written<A: Api>(reply: &[u8]) -> Result<A::Reply> {
    decode::<A>(reply).map_err(Error::after_write)
}

pub(super) fn undecodable(reason: String) -> Error {
    let message = format!("the reply cannot be decoded ({reason}); does the cluster run another backend?");
    Error::new(ErrorKind::WrongApi, message)
}
