//! Typed calls of any backend, over a light session or a session.
//!
//! Backend and clients share the message types: put them in a module or crate that is compiled into both.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::typed::exact;
use crate::client::{Follow, Indexed, LightSession, PendingWrite, Session, SessionError, SessionFailure, Written};
use crate::codec;
use crate::protocol::TriggerId;
use crate::types::Index;

/// The message types of a backend, the same as in its implementation of the SDK's `Backend`. Implement it for an empty
/// enum:
///
/// ```
/// use zraft::client::{Api, Json};
///
/// /// The bundled counter.
/// enum Counter {}
///
/// impl Api for Counter {
///     type Codec = Json;
///     type Command = i64;
///     type Query = ();
///     type Reply = i64;
/// }
/// ```
pub trait Api {
    /// The encoding of the messages.
    type Codec: Codec;
    /// A command, which changes the state.
    type Command: Serialize;
    /// A query, which reads the state.
    type Query: Serialize;
    /// The reply to a command or a query.
    type Reply: DeserializeOwned;
}

/// An encoding of messages. Use the one that the backend uses: the SDK's codecs have the same names.
pub trait Codec {
    /// Encodes a message.
    ///
    /// # Errors
    /// The reason why the message cannot be encoded.
    fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, String>;

    /// Decodes a message.
    ///
    /// # Errors
    /// The reason why the bytes are not a valid message.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String>;
}

/// bincode 2 in its standard configuration. It identifies variants and fields by their position, so a client whose
/// types have another order than the backend's sends other commands, without an error. Share the types, or use
/// [`Json`].
///
/// It refuses a message from which `skip_serializing_if` leaves out a field.
#[derive(Clone, Copy, Debug)]
pub enum Bincode {}

/// JSON. It refuses what it would write as `null` and read back as something else: a float that is not finite, and
/// `Some` of a null value, such as `Some(None)`. In a named field the latter is sent with a warning, because the receiver
/// may tell `null` from a missing field.
#[derive(Clone, Copy, Debug)]
pub enum Json {}

impl Codec for Bincode {
    fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, String> {
        exact::check_bincode(message)?;
        codec::try_encode(message).map_err(|error| error.to_string())
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
        codec::decode(bytes).map_err(|error| error.to_string())
    }
}

impl Codec for Json {
    fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, String> {
        exact::encode_json(message)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
        serde_json::from_slice(bytes).map_err(|error| error.to_string())
    }
}

/// A [`LightSession`] or [`Session`] with a cluster whose backend has the messages of the [`Api`] `A`.
#[derive(Debug)]
pub struct Typed<A, S> {
    session: S,
    api: PhantomData<fn() -> A>,
}

/// Why a typed call failed.
#[derive(Debug, thiserror::Error)]
pub enum TypedError {
    /// The call over a light session failed, or the backend refused it.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The call in a session failed, or the backend refused it.
    #[error(transparent)]
    InSession(#[from] SessionFailure),
    /// The message cannot be encoded. Nothing was sent.
    #[error("the message cannot be encoded: {0}")]
    Unsendable(String),
    /// The answer cannot be decoded: the cluster probably runs another backend. If it was a command, it was applied.
    #[error("the answer cannot be decoded; does the cluster run another backend? ({0})")]
    Malformed(String),
}

/// The answer to a query, and its trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypedWatched<R> {
    /// The answer.
    pub reply: R,
    /// The log index as of which the state was read.
    pub index: Index,
    /// The trigger. It fires once, when the answer may have changed.
    pub trigger: TriggerId,
}

/// A command that was submitted. Await it for the reply. Dropping it discards the reply, but the command still runs.
pub struct TypedPendingWrite<A> {
    write: PendingWrite,
    api: PhantomData<fn() -> A>,
}

impl<A: Api> Future for TypedPendingWrite<A> {
    type Output = Result<A::Reply, TypedError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let written = Pin::new(&mut self.write).poll(context);
        written.map(|written| Typed::<A, Session>::decode(&written?.reply))
    }
}

impl<A: Api, S> Typed<A, S> {
    /// Wraps a session.
    #[must_use]
    pub fn new(session: S) -> Self {
        Self { session, api: PhantomData }
    }

    /// Returns the session.
    #[must_use]
    pub fn session(&self) -> &S {
        &self.session
    }

    fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, TypedError> {
        A::Codec::encode(message).map_err(TypedError::Unsendable)
    }

    fn decode(reply: &[u8]) -> Result<A::Reply, TypedError> {
        A::Codec::decode(reply).map_err(TypedError::Malformed)
    }

    fn decode_written(Written { index, reply }: Written) -> Result<Indexed<A::Reply>, TypedError> {
        Ok(Indexed { index, value: Self::decode(&reply)? })
    }
}

impl<A: Api> Typed<A, LightSession> {
    /// Applies a command exactly once, even through a failover, and returns its reply with its index. It takes a new
    /// [request ID](LightSession::with_request_ids).
    ///
    /// # Errors
    /// [`TypedError`]. After [`SessionError::Unknown`], which means that no answer came in time, the command may have
    /// been applied.
    pub async fn apply(&self, command: &A::Command) -> Result<Indexed<A::Reply>, TypedError> {
        Self::decode_written(self.session.write_with_new_id(Self::encode(command)?.into()).await?)
    }

    /// Like [`apply`](Self::apply), with your own request ID, so that you can retry too: see
    /// [`LightSession::write_once`].
    ///
    /// # Errors
    /// [`TypedError`]. After [`SessionError::Unknown`], call it again.
    pub async fn apply_once(&self, id: &str, command: &A::Command) -> Result<Indexed<A::Reply>, TypedError> {
        Self::decode_written(self.session.write_once(id, Self::encode(command)?).await?)
    }

    /// Applies a command as [`LightSession::write`] does: by default, at most once.
    ///
    /// # Errors
    /// [`TypedError`]. After [`SessionError::Unknown`] the command may have been applied.
    pub async fn write(&self, command: &A::Command) -> Result<A::Reply, TypedError> {
        Self::decode(&self.session.write(Self::encode(command)?).await?.reply)
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn query(&self, query: &A::Query) -> Result<A::Reply, TypedError> {
        Self::decode(&self.session.query(Self::encode(query)?).await?)
    }
}

impl<A: Api> Typed<A, Session> {
    /// Applies a command exactly once, and returns its reply with its index.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn apply(&self, command: &A::Command) -> Result<Indexed<A::Reply>, TypedError> {
        Self::decode_written(self.session.write(Self::encode(command)?).await?)
    }

    /// Like `apply`, but the backend removes what the command writes when the session ends.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn apply_ephemeral(&self, command: &A::Command) -> Result<Indexed<A::Reply>, TypedError> {
        Self::decode_written(self.session.write_ephemeral(Self::encode(command)?).await?)
    }

    /// Follows a query: its answer now, and after each change. See [`Session::follow`].
    ///
    /// # Errors
    /// [`TypedError::Unsendable`].
    pub fn follow(&self, query: &A::Query) -> Result<Follow<A::Reply, TypedError>, TypedError> {
        Ok(self.session.follow_as(Self::encode(query)?.into(), |reply| Self::decode(&reply)))
    }

    /// Like `apply`, without the index.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn write(&self, command: &A::Command) -> Result<A::Reply, TypedError> {
        Self::decode(&self.session.write(Self::encode(command)?).await?.reply)
    }

    /// Queues a command and returns immediately, so that further commands can follow it without waiting for its reply:
    /// see [`Session::submit`].
    ///
    /// # Errors
    /// [`TypedError`]. The command was not queued and will not run.
    pub async fn submit(&self, command: &A::Command) -> Result<TypedPendingWrite<A>, TypedError> {
        let write = self.session.submit(Self::encode(command)?).await?;
        Ok(TypedPendingWrite { write, api: PhantomData })
    }

    /// Like `submit`, but the backend removes what the command writes when the session ends.
    ///
    /// # Errors
    /// The same as `submit`.
    pub async fn submit_ephemeral(&self, command: &A::Command) -> Result<TypedPendingWrite<A>, TypedError> {
        let write = self.session.submit_ephemeral(Self::encode(command)?).await?;
        Ok(TypedPendingWrite { write, api: PhantomData })
    }

    /// Like `write`, but the backend removes what the command writes when the session ends.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn write_ephemeral(&self, command: &A::Command) -> Result<A::Reply, TypedError> {
        Self::decode(&self.session.write_ephemeral(Self::encode(command)?).await?.reply)
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn query(&self, query: &A::Query) -> Result<A::Reply, TypedError> {
        Self::decode(&self.session.query(Self::encode(query)?).await?)
    }

    /// Like `query`, and arms a trigger that fires when the answer may have changed.
    ///
    /// # Errors
    /// [`TypedError`].
    pub async fn watch(&self, query: &A::Query) -> Result<TypedWatched<A::Reply>, TypedError> {
        let watched = self.session.query_watch(Self::encode(query)?).await?;
        Ok(TypedWatched { reply: Self::decode(&watched.reply)?, index: watched.index, trigger: watched.trigger })
    }
}
