//! Typed calls in the test cluster.

use super::{Cluster, Trigger};
use crate::typed::call::Decoder;
use crate::typed::{Encoded, Reply, Serves};
use crate::{Call, Session, kind};

/// What a method returns, as a [`Call`] has it.
pub trait Outcome {
    /// The type in the method's signature.
    type Returned;

    fn into_returned(self) -> Self::Returned;
}

impl<R> Outcome for (R,) {
    type Returned = R;

    fn into_returned(self) -> R {
        self.0
    }
}

impl<R, E> Outcome for Result<R, E> {
    type Returned = Self;

    fn into_returned(self) -> Self {
        self
    }
}

/// The kinds of call that need no session.
#[diagnostic::on_unimplemented(
    message = "an ephemeral call can only be sent in a session",
    label = "its method takes a `Session`",
    note = "get one from `cluster.open_session()`, and use `cluster.call_in(session, …)`"
)]
pub trait Standalone {}

#[diagnostic::do_not_recommend]
impl Standalone for kind::Command {}
#[diagnostic::do_not_recommend]
impl Standalone for kind::MaybeEphemeral {}
#[diagnostic::do_not_recommend]
impl Standalone for kind::Query {}

/// The calls of a backend that was derived. They panic if a message does not survive its encoding.
impl<B: Serves> Cluster<B> {
    /// Runs a command or a query, and returns what its method returns.
    pub fn call<const K: usize, O: Outcome>(&mut self, call: Call<B::Api, [(); K], O>) -> O::Returned
    where
        [(); K]: Standalone,
    {
        self.send(None, call)
    }

    /// Like [`call`](Self::call), in a session. The call is ephemeral if its method takes that.
    pub fn call_in<const K: usize, O: Outcome>(
        &mut self,
        session: Session,
        call: Call<B::Api, [(); K], O>,
    ) -> O::Returned {
        let owner = self.owners[&session.0].clone();
        let caller = self.caller.clone();
        let session = matches!(K, kind::EPHEMERAL | kind::MAYBE_EPHEMERAL).then_some(session.0);
        if owner == caller || session.is_some() {
            return self.send(session, call);
        }

        let returned = self.act_as(owner).send(None, call);
        self.act_as(caller);
        returned
    }

    /// Runs a query, and sets a trigger on its answer.
    pub fn watch_call<O: Outcome>(
        &mut self,
        (query, decode, _): Call<B::Api, kind::Query, O>,
    ) -> (O::Returned, Trigger) {
        let (reply, trigger) = self.watch(&encoded(query));
        (decoded(reply, decode), trigger)
    }

    fn send<const K: usize, O: Outcome>(
        &mut self,
        session: Option<u64>,
        call: Call<B::Api, [(); K], O>,
    ) -> O::Returned {
        let (message, decode, _) = call;
        let reply =
            if K == kind::QUERY { self.query(&encoded(message)) } else { self.apply(session, encoded(message)) };
        decoded(reply, decode)
    }
}

fn encoded(message: Result<Vec<u8>, String>) -> Vec<u8> {
    message.unwrap_or_else(|reason| panic!("the call cannot be encoded: {reason}"))
}

fn decoded<O: Outcome>(reply: Reply, decode: Decoder<O>) -> O::Returned {
    let reply = reply.map(Encoded::into_bytes);
    if let Err(refusal) = &reply {
        let is_malformed = ["malformed command", "malformed query"].iter().any(|start| refusal.starts_with(start));
        assert!(!is_malformed, "the method has not run: {refusal}");
    }

    let outcome = decode(reply.as_deref().map_err(String::as_str));
    outcome.unwrap_or_else(|reason| panic!("the client cannot read the reply: {reason}")).into_returned()
}
