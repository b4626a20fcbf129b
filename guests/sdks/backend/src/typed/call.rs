//! A call as a value. It consists of standard types, so the client takes it apart without depending on this crate.
//!
//! The crate `zraft` has the same definitions, so they must never change.

use std::marker::PhantomData;

/// A call of the API `A`, of the [`kind`] `K`, from one of the functions that [`api`](macro@crate::api) generates. Pass
/// it to a client's handle, or to the [test cluster](crate::testing::Cluster::call).
///
/// `O` is the method's `Result`, or else its reply in a tuple of one.
pub type Call<A, K, O> = (Result<Vec<u8>, String>, Decoder<O>, PhantomData<fn() -> (A, K)>);

/// Decodes a reply, or a refusal.
pub type Decoder<O> = fn(Result<&[u8], &str>) -> Result<O, String>;

/// The kinds of [`Call`].
pub mod kind {
    const COMMAND: usize = 0;
    pub(crate) const EPHEMERAL: usize = 1;
    pub(crate) const MAYBE_EPHEMERAL: usize = 2;
    pub(crate) const QUERY: usize = 3;

    /// The method takes `&mut self`.
    pub type Command = [(); COMMAND];
    /// It also takes a [`Session`](crate::Session).
    pub type Ephemeral = [(); EPHEMERAL];
    /// It takes an `Option<Session>` instead.
    pub type MaybeEphemeral = [(); MAYBE_EPHEMERAL];
    /// The method takes `&self`.
    pub type Query = [(); QUERY];
}
