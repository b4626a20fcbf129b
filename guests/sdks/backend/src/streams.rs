//! Streams of events: their declarations, and the rules of a node for those.

/// The most streams of a backend.
const MAX_STREAMS: usize = 64;

/// The most bytes in the name of a stream.
const MAX_NAME_BYTES: usize = 64;

/// Who may read a stream, among the clients that may read the cluster.
///
/// A backend lists its streams in [`Backend::STREAMS`](crate::Backend::STREAMS), passes `streams` to
/// [`export!`](crate::export!), and adds events with [`Apply::emit`](crate::Apply::emit):
///
/// ```
/// # use zraft_backend::testing::Cluster;
/// # use zraft_backend::{Apply, Backend, Bincode, Query, Readers};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Counter { sum: i64 }
/// impl Backend for Counter {
///     const STREAMS: &[(&str, Readers)] = &[("sums", Readers::Users)];
///
///     fn apply(&mut self, by: i64, at: &mut Apply) -> Result<i64, String> {
///         self.sum = self.sum.checked_add(by).ok_or("the counter is full")?;
///         at.emit("sums", self.sum.to_string());
///         Ok(self.sum)
///     }
/// #   const VERSION: &str = "counter 1";
/// #   type Codec = Bincode;
/// #   type Command = i64;
/// #   type Query = ();
/// #   type Reply = i64;
/// #   fn init(_config: &[u8]) -> Result<Self, String> {
/// #       Ok(Counter { sum: 0 })
/// #   }
/// #   fn query(&self, _: (), _at: &mut Query) -> Result<i64, String> {
/// #       Ok(self.sum)
/// #   }
/// }
///
/// zraft_backend::export!(Counter, streams);
///
/// let mut cluster = Cluster::<Counter>::start(b"").unwrap();
/// cluster.write(&3).unwrap();
/// cluster.write(&4).unwrap();
/// assert_eq!(cluster.events("sums"), [b"3", b"7"]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Readers {
    /// Users and anonymous callers.
    Anybody,
    /// Any client with a certificate or a token.
    Users,
    /// Only the owners of admin certificates.
    Admins,
}

/// Panics if a node would refuse these streams. Constants can use neither iterators nor `format!`.
#[doc(hidden)]
pub const fn check_streams(mut streams: &[(&str, Readers)]) {
    assert!(streams.len() <= MAX_STREAMS, "a backend has at most 64 streams");
    while let [(name, _), later @ ..] = streams {
        assert!(
            is_valid(name.as_bytes()),
            "the name of a stream has 1 to 64 ASCII letters, digits, '-', '_' or '.', \
             and begins with a letter or a digit"
        );
        streams = later;

        let mut others = later;
        while let [(other, _), rest @ ..] = others {
            assert!(!is_equal(name.as_bytes(), other.as_bytes()), "two streams have the same name");
            others = rest;
        }
    }
}

const fn is_valid(mut name: &[u8]) -> bool {
    let mut is_valid = name.len() <= MAX_NAME_BYTES && matches!(name, [first, ..] if first.is_ascii_alphanumeric());
    while let [byte, rest @ ..] = name {
        is_valid &= byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        name = rest;
    }
    is_valid
}

pub(crate) const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([a, left @ ..], [b, right @ ..]) => *a == *b && is_equal(left, right),
        _ => left.is_empty() && right.is_empty(),
    }
}

#[test]
fn streams_are_those_that_a_node_accepts() {
    let accepts = |names: &[&str]| {
        let streams: Vec<_> = names.iter().map(|name| (*name, Readers::Users)).collect();
        std::panic::catch_unwind(|| check_streams(&streams)).is_ok()
    };
    assert!(accepts(&["a", "A", "ab", "0-_.Z", &"a".repeat(64)]));
    assert!(!["", "-a", "a b", "ä", &"a".repeat(65)].into_iter().any(|name| accepts(&[name])));
    assert!(!accepts(&["a", "b", "a"]));

    let many: Vec<_> = (0..65).map(|number| number.to_string()).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    assert!(accepts(&many[..64]) && !accepts(&many));
}
