//! The calls of a backend whose API is a trait with `#[api]`.
//!
//! The backend SDK creates calls and this crate sends them, but neither crate depends on the other. So both crates
//! define [`Call`] and the kinds of call from standard types alone, which makes them the same types to the compiler.
//! For example, the type `[(); 3]` marks a call as a query. Never change these definitions, or the types of the two
//! crates would no longer match.

use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;

use crate::client::front::api::{undecodable, unencodable};
use crate::client::front::{CallsApi, Cluster, ClusterSession, Error, ErrorKind, Result, Trigger, Updates};

/// A call to a method of the API `A`. For each method, `#[api]` generates a function that returns such a call. The call
/// holds the encoded message (or why encoding has failed), and a function that decodes the answer.
///
/// `K` is the kind of call, such as a command or a query. `O` is the method's return type if that is a `Result`. Any
/// other return type `R` is written as `(R,)`.
pub type Call<A, K, O> = (Result<Vec<u8>, String>, Decoder<O>, PhantomData<fn() -> (A, K)>);

/// Decodes the backend's answer into `O`, which stands for what the backend's method has returned. The argument is `Ok`
/// with the bytes of a reply, or `Err` with the text of a refusal.
type Decoder<O> = fn(Result<&[u8], &str>) -> Result<O, String>;

const COMMAND: usize = 0;
const EPHEMERAL: usize = 1;
const MAYBE_EPHEMERAL: usize = 2;
const QUERY: usize = 3;

/// The error of a call to a method that returns `Result<_, E>`. `?` converts this error to an [`Error`].
#[derive(Clone, Debug)]
pub enum CallError<E> {
    /// The backend's method has returned this error.
    Returned(E),
    /// Any other failure. This includes an error from the backend's method that cannot be decoded as an `E`.
    Failed(Error),
}

impl<E> CallError<E> {
    /// See [`Error::may_be_applied`].
    #[must_use]
    pub fn may_be_applied(&self) -> bool {
        matches!(self, Self::Failed(error) if error.may_be_applied())
    }
}

impl<E: fmt::Debug> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Returned(error) => write!(f, "the backend has returned the error {error:?}"),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl<E: fmt::Debug> StdError for CallError<E> {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        if let Self::Failed(error) = self { error.source() } else { None }
    }
}

impl<E: fmt::Debug> From<CallError<E>> for Error {
    fn from(error: CallError<E>) -> Self {
        match error {
            CallError::Failed(error) => error,
            returned => Self::new(ErrorKind::Refused, returned.to_string()),
        }
    }
}

/// What a backend's method returns: its `Result`, or `(R,)` if the method returns a plain `R`. The tuple is needed
/// because `impl<R> Outcome for R` would conflict with the implementation for `Result<R, E>`.
pub trait Outcome {
    /// The return type as written in the signature of the backend's method.
    type Returned;
    type Reply;
    type Error;

    fn into_returned(self) -> Self::Returned;

    fn flatten(outcome: Result<Self>) -> Result<Self::Reply, Self::Error>
    where
        Self: Sized;
}

impl<R> Outcome for (R,) {
    type Returned = R;
    type Reply = R;
    type Error = Error;

    fn into_returned(self) -> R {
        self.0
    }

    fn flatten(outcome: Result<Self>) -> Result<R> {
        outcome.map(Self::into_returned)
    }
}

impl<R, E> Outcome for Result<R, E> {
    type Returned = Self;
    type Reply = R;
    type Error = CallError<E>;

    fn into_returned(self) -> Self {
        self
    }

    fn flatten(outcome: Result<Self>) -> Result<R, CallError<E>> {
        outcome.map_err(CallError::Failed)?.map_err(CallError::Returned)
    }
}

#[diagnostic::on_unimplemented(
    message = "an ephemeral call can only be sent in a session",
    label = "its method takes a `Session`",
    note = "open one with `cluster.session(timeout)`, and use its `call`"
)]
pub trait NeedsNoSession {}

#[diagnostic::do_not_recommend]
impl NeedsNoSession for [(); COMMAND] {}
#[diagnostic::do_not_recommend]
impl NeedsNoSession for [(); MAYBE_EPHEMERAL] {}
#[diagnostic::do_not_recommend]
impl NeedsNoSession for [(); QUERY] {}

#[diagnostic::on_unimplemented(
    message = "only a command that needs no session can have a request ID",
    label = "its method takes `&self`, or a `Session`"
)]
pub trait TakesRequestId {}

#[diagnostic::do_not_recommend]
impl TakesRequestId for [(); COMMAND] {}
#[diagnostic::do_not_recommend]
impl TakesRequestId for [(); MAYBE_EPHEMERAL] {}

#[diagnostic::on_unimplemented(
    message = "only a query can be followed or watched",
    label = "its method takes `&mut self`"
)]
pub trait IsQuery {}

#[diagnostic::do_not_recommend]
impl IsQuery for [(); QUERY] {}

/// The calls of a backend that defines them with `#[api]`.
impl<Calls> Cluster<CallsApi<Calls>> {
    /// Runs a command or a query. A command runs exactly once, even through a failover. A query reflects every command
    /// that was acknowledged before the call.
    ///
    /// # Errors
    /// The error type is [`CallError`] if the return type of the backend's method is a `Result`, and otherwise
    /// [`Error`]. Retry a command only if [`may_be_applied`](Error::may_be_applied) returns false for the error.
    pub async fn call<const K: usize, O: Outcome>(
        &self,
        call: Call<CallsApi<Calls>, [(); K], O>,
    ) -> Result<O::Reply, O::Error>
    where
        [(); K]: NeedsNoSession,
    {
        let (message, decode, _) = call;
        let reply = match encoded(message) {
            Ok(query) if K == QUERY => self.untyped.read(query).await,
            Ok(command) => self.untyped.write(command).await.map(|written| written.reply),
            Err(error) => Err(error),
        };
        O::flatten(decoded(reply, decode, K != QUERY))
    }

    /// Like [`call`](Self::call), with your own idempotency key. You can retry with the same `request_id` and arguments
    /// after any error, and after a crash of your program. The arguments must encode to the same bytes in each attempt,
    /// so avoid a `HashMap`, whose order can vary.
    pub async fn call_once<K: TakesRequestId, O: Outcome>(
        &self,
        request_id: &str,
        call: Call<CallsApi<Calls>, K, O>,
    ) -> Result<O::Reply, O::Error> {
        let (message, decode, _) = call;
        let reply = match encoded(message) {
            Ok(command) => self.untyped.write_once(request_id, command).await.map(|written| written.reply),
            Err(error) => Err(error),
        };
        O::flatten(decoded(reply, decode, true))
    }

    /// Runs a query, and arms a trigger that fires when the query's answer might have changed. If the backend refuses
    /// the query, no trigger is armed.
    pub async fn watch<K: IsQuery, O: Outcome>(
        &self,
        query: Call<CallsApi<Calls>, K, O>,
    ) -> Result<(O::Reply, Trigger), O::Error> {
        let (message, decode, _) = query;
        let watched = async { self.untyped.watch(encoded(message)?).await }.await;
        with_trigger(watched, decode)
    }

    /// Follows a query: yields the current answer, and then each answer that differs from the previous one. A slow
    /// reader gets only the newest answer.
    pub fn follow<K: IsQuery, O>(&self, query: Call<CallsApi<Calls>, K, O>) -> Updates<O::Returned>
    where
        O: Outcome<Returned: 'static> + 'static,
    {
        let (message, decode, _) = query;
        followed(self.untyped.follow(encoded(message)), decode)
    }
}

/// The calls of a backend that defines them with `#[api]`.
impl<Calls> ClusterSession<CallsApi<Calls>> {
    /// Like [`Cluster::call`], but runs in this session, and fails if the session has ended. If the backend's method
    /// takes a `Session` or an `Option<Session>`, the call is *ephemeral*: the method gets this session, and can create
    /// data that ends with the session.
    ///
    /// A command may still run after its call has timed out. The session does not withdraw the command, because it runs
    /// its commands in order, and a later command may rely on the one that has timed out.
    pub async fn call<const K: usize, O: Outcome>(
        &self,
        call: Call<CallsApi<Calls>, [(); K], O>,
    ) -> Result<O::Reply, O::Error> {
        let (message, decode, _) = call;
        let reply = match encoded(message) {
            Ok(query) if K == QUERY => self.untyped.read(query).await,
            Ok(command) if K == COMMAND => self.untyped.write(command).await.map(|written| written.reply),
            Ok(command) => self.untyped.write_ephemeral(command).await.map(|written| written.reply),
            Err(error) => Err(error),
        };
        const {
            assert!(matches!(K, COMMAND | EPHEMERAL | MAYBE_EPHEMERAL | QUERY), "this kind of call needs a newer zraft")
        };
        O::flatten(decoded(reply, decode, K != QUERY))
    }

    /// Follows a query, like [`Cluster::follow`], until the session ends.
    pub fn follow<K: IsQuery, O>(&self, query: Call<CallsApi<Calls>, K, O>) -> Updates<O::Returned>
    where
        O: Outcome<Returned: 'static> + 'static,
    {
        let (message, decode, _) = query;
        followed(self.untyped.follow(encoded(message)), decode)
    }
}

fn encoded(message: Result<Vec<u8>, String>) -> Result<Bytes> {
    message.map(Bytes::from).map_err(unencodable)
}

fn decoded<O>(reply: Result<Bytes>, decode: Decoder<O>, is_write: bool) -> Result<O> {
    match reply {
        Ok(reply) if is_write => decode(Ok(&reply)).map_err(|reason| undecodable(reason).after_write()),
        Ok(reply) => decode(Ok(&reply)).map_err(undecodable),
        Err(error) => error.backend_refusal().and_then(|reason| decode(Err(reason)).ok()).ok_or(error),
    }
}

fn with_trigger<O: Outcome>(
    watched: Result<(Bytes, Trigger)>,
    decode: Decoder<O>,
) -> Result<(O::Reply, Trigger), O::Error> {
    let (reply, trigger) = match watched {
        Ok((reply, trigger)) => (Ok(reply), Some(trigger)),
        Err(error) => (Err(error), None),
    };
    let reply = O::flatten(decoded(reply, decode, false))?;
    Ok((reply, trigger.expect("a query that was answered has a trigger")))
}

fn followed<O: Outcome<Returned: 'static> + 'static>(
    answers: Updates<Bytes>,
    decode: Decoder<O>,
) -> Updates<O::Returned> {
    answers.converted(move |answer| decoded(answer, decode, false).map(O::into_returned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::SessionFailure;

    #[test]
    fn only_a_refusal_by_the_backend_can_be_its_error() {
        let decode: Decoder<Result<u8, u8>> = |reply| match reply {
            Ok(bytes) => bytes.first().map(|byte| Ok(*byte)).ok_or_else(|| "it is empty".to_owned()),
            Err(refusal) => refusal.parse().map(Err).map_err(|_| refusal.to_owned()),
        };
        let outcome = |reply| match Outcome::flatten(decoded(reply, decode, true)) {
            Ok(reply) => format!("{reply}"),
            Err(CallError::Returned(error)) => format!("returned {error}"),
            Err(CallError::Failed(error)) => format!("{:?} {}", error.kind(), error.may_be_applied()),
        };
        let refusal = |reason: &str| Err(SessionFailure::Refused(reason.to_owned()).into());

        assert_eq!([outcome(Ok(vec![1].into())), outcome(Ok(Bytes::new()))], ["1", "WrongApi true"]);
        assert_eq!([outcome(refusal("2")), outcome(refusal("a newer error"))], ["returned 2", "Refused false"]);
        let of_host = Error::from(SessionFailure::Refused(crate::protocol::NO_EPHEMERAL_CALLS.to_owned()));
        assert_eq!(of_host.backend_refusal(), None);
        assert_eq!(outcome(refusal("malformed command: why")), "WrongApi false");
        assert_eq!(outcome(Err(Error::new(ErrorKind::Unknown, "3"))), "Unknown true");
    }
}
