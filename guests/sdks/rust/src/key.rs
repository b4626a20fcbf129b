//! An order-preserving encoding of keys: the encoded bytes sort in the same order as the values.
//!
//! The encoding is self-delimiting, so a tuple is the concatenation of its parts. Integers are big-endian, with the
//! sign bit of signed types inverted. In strings and byte strings, each zero byte is followed by 255, and two zero
//! bytes mark the end. Keys are persistent, so this encoding must never change.

use crate::Type;

/// A type that can be the key of a [`Table`](crate::Table): integers, `bool`, `char`, `String`, `Vec<u8>`, `Option`,
/// tuples, and your own types through [`key!`](crate::key!).
pub trait Key: ToKey<Self> + Sized {
    /// Decodes a key from the start of `bytes` and advances the slice past it. Returns `None` if the bytes are not a
    /// valid key.
    fn read(bytes: &mut &[u8]) -> Option<Self>;

    /// Returns the type that the description states for this key. It must have exactly the same encoding: a wrapper
    /// around a `u64` returns `u64::key_type()`. By default the host treats the key as opaque bytes.
    #[must_use]
    fn key_type() -> Type {
        Type::Any
    }

    /// Advances `bytes` as [`read`](Self::read) does. Some types need not build the key for that.
    #[doc(hidden)]
    fn skip_key(bytes: &mut &[u8]) -> Option<()> {
        Self::read(bytes).map(drop)
    }
}

/// A value that can be used as a key of type `K`, such as `K` itself, a reference to it, or `str` for `String`.
pub trait ToKey<K> {
    /// Appends the encoded key to `bytes`.
    fn write(&self, bytes: &mut Vec<u8>);
}

/// A value that can be used as a prefix of keys of type `K`. For example, `("a",)` matches the keys
/// `("a".to_owned(), _)`, and `"a"` matches all strings that start with `a`.
pub trait ToPrefix<K> {
    /// Appends the encoded prefix to `bytes`.
    fn write_prefix(&self, bytes: &mut Vec<u8>);
}

impl<K, T: ToKey<K> + ?Sized> ToKey<K> for &T {
    fn write(&self, bytes: &mut Vec<u8>) {
        T::write(self, bytes);
    }
}

impl<K, T: ToPrefix<K> + ?Sized> ToPrefix<K> for &T {
    fn write_prefix(&self, bytes: &mut Vec<u8>) {
        T::write_prefix(self, bytes);
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}

macro_rules! numbers {
    ($($number:ty, $sign:expr;)+) => { $(
        impl ToKey<$number> for $number {
            fn write(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&(self ^ $sign).to_be_bytes());
            }
        }

        impl Key for $number {
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                take(bytes).map(|taken| <$number>::from_be_bytes(taken) ^ $sign)
            }

            fn key_type() -> Type {
                if $sign == 0 { Type::Unsigned(Self::BITS) } else { Type::Signed(Self::BITS) }
            }
        }
    )+ };
}

numbers! {
    u8, 0; u16, 0; u32, 0; u64, 0; u128, 0;
    i8, i8::MIN; i16, i16::MIN; i32, i32::MIN; i64, i64::MIN; i128, i128::MIN;
}

impl ToKey<bool> for bool {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(*self));
    }
}

impl Key for bool {
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        match take(bytes)? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    fn key_type() -> Type {
        Type::Bool
    }
}

impl ToKey<char> for char {
    fn write(&self, bytes: &mut Vec<u8>) {
        ToKey::<u32>::write(&u32::from(*self), bytes);
    }
}

impl Key for char {
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        char::from_u32(Key::read(bytes)?)
    }

    fn key_type() -> Type {
        Type::Char
    }
}

fn write_escaped(mut text: &[u8], bytes: &mut Vec<u8>) {
    bytes.reserve(text.len() + 2);
    while let Some(run) = take_until_zero(&mut text) {
        bytes.extend_from_slice(run);
        bytes.extend([0, 0xff]);
        text = &text[1..];
    }
    bytes.extend_from_slice(text);
}

/// Takes the bytes before the next zero, if there is one.
fn take_until_zero<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    bytes.split_off(..bytes.iter().position(|byte| *byte == 0)?)
}

impl ToKey<Vec<u8>> for [u8] {
    fn write(&self, bytes: &mut Vec<u8>) {
        write_escaped(self, bytes);
        bytes.extend([0, 0]);
    }
}

impl<const N: usize> ToKey<Vec<u8>> for [u8; N] {
    fn write(&self, bytes: &mut Vec<u8>) {
        self.as_slice().write(bytes);
    }
}

impl ToKey<Vec<u8>> for Vec<u8> {
    fn write(&self, bytes: &mut Vec<u8>) {
        self.as_slice().write(bytes);
    }
}

impl ToPrefix<Vec<u8>> for [u8] {
    fn write_prefix(&self, bytes: &mut Vec<u8>) {
        write_escaped(self, bytes);
    }
}

impl Key for Vec<u8> {
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let mut text = take_until_zero(bytes)?.to_vec();
        loop {
            match take(bytes)? {
                [0, 0] => return Some(text),
                [0, 0xff] => text.push(0),
                _ => return None,
            }
            text.extend_from_slice(take_until_zero(bytes)?);
        }
    }

    fn key_type() -> Type {
        Type::Bytes
    }

    fn skip_key(bytes: &mut &[u8]) -> Option<()> {
        loop {
            take_until_zero(bytes)?;
            if take(bytes)? == [0, 0] {
                return Some(());
            }
        }
    }
}

impl ToKey<String> for str {
    fn write(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().write(bytes);
    }
}

impl ToKey<String> for String {
    fn write(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().write(bytes);
    }
}

impl ToPrefix<String> for str {
    fn write_prefix(&self, bytes: &mut Vec<u8>) {
        write_escaped(self.as_bytes(), bytes);
    }
}

impl Key for String {
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Key::read(bytes)?).ok()
    }

    fn key_type() -> Type {
        Type::String
    }

    fn skip_key(bytes: &mut &[u8]) -> Option<()> {
        Vec::<u8>::skip_key(bytes)
    }
}

impl<K, T: ToKey<K>> ToKey<Option<K>> for Option<T> {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.is_some()));
        if let Some(key) = self {
            key.write(bytes);
        }
    }
}

impl<K: Key> Key for Option<K> {
    fn read(bytes: &mut &[u8]) -> Option<Self> {
        if bool::read(bytes)? { K::read(bytes).map(Some) } else { Some(None) }
    }

    fn key_type() -> Type {
        Type::Option(Box::new(K::key_type()))
    }
}

/// The unit key, for tables with a single row.
impl ToKey<()> for () {
    fn write(&self, _bytes: &mut Vec<u8>) {}
}

impl Key for () {
    fn read(_bytes: &mut &[u8]) -> Option<Self> {
        Some(())
    }

    fn key_type() -> Type {
        Type::Unit
    }
}

macro_rules! tuples {
    ($(($($key:ident $like:ident $place:tt),+);)+) => { $(
        impl<$($key, $like: ToKey<$key>),+> ToKey<($($key,)+)> for ($($like,)+) {
            fn write(&self, bytes: &mut Vec<u8>) {
                $(ToKey::<$key>::write(&self.$place, bytes);)+
            }
        }

        impl<$($key: Key),+> Key for ($($key,)+) {
            fn read(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($key::read(bytes)?,)+))
            }

            fn key_type() -> Type {
                Type::Tuple(vec![$($key::key_type()),+])
            }

            fn skip_key(bytes: &mut &[u8]) -> Option<()> {
                $($key::skip_key(bytes)?;)+
                Some(())
            }
        }
    )+ };
}

tuples! {
    (A X 0, B Y 1);
    (A X 0, B Y 1, C Z 2);
    (A X 0, B Y 1, C Z 2, D W 3);
    (A X 0, B Y 1, C Z 2, D W 3, E V 4);
}

macro_rules! prefixes {
    ($(($($key:ident $like:ident $place:tt),+) of ($($rest:ident),+);)+) => { $(
        impl<$($key, $like: ToKey<$key>,)+ $($rest),+> ToPrefix<($($key,)+ $($rest,)+)> for ($($like,)+) {
            fn write_prefix(&self, bytes: &mut Vec<u8>) {
                $(ToKey::<$key>::write(&self.$place, bytes);)+
            }
        }
    )+ };
}

prefixes! {
    (A X 0) of (B);
    (A X 0) of (B, C);
    (A X 0, B Y 1) of (C);
    (A X 0) of (B, C, D);
    (A X 0, B Y 1) of (C, D);
    (A X 0, B Y 1, C Z 2) of (D);
    (A X 0) of (B, C, D, E);
    (A X 0, B Y 1) of (C, D, E);
    (A X 0, B Y 1, C Z 2) of (D, E);
    (A X 0, B Y 1, C Z 2, D W 3) of (E);
}

/// Implements [`Key`](crate::Key) for a struct, or for an enum without data. List the fields or variants in declaration
/// order, so that keys sort as they do with `derive(Ord)`.
///
/// ```
/// #[derive(Clone, Copy)]
/// enum State {
///     Open,
///     Closed,
/// }
/// zraft_service::key!(enum State { Open, Closed });
///
/// struct Seat {
///     row: u16,
///     number: u16,
/// }
/// zraft_service::key!(struct Seat { row, number });
///
/// const SEATS: zraft_service::Table<(State, Seat), String> = zraft_service::Table::new("seats");
/// ```
///
/// You can add new variants later, but only at the end. The description has the Rust names of fields and variants, so
/// a type that an index takes from a row must not rename them with serde.
#[macro_export]
macro_rules! key {
    (enum $name:ident { $($case:ident),+ $(,)? }) => {
        const _: () = {
            #[repr(u8)]
            enum Place { $($case),+ }

            impl $crate::ToKey<$name> for $name {
                fn write(&self, bytes: &mut Vec<u8>) {
                    bytes.push(match self { $($name::$case => Place::$case as u8),+ });
                }
            }

            impl $crate::Key for $name {
                fn read(bytes: &mut &[u8]) -> Option<Self> {
                    let place: u8 = $crate::Key::read(bytes)?;
                    $(if place == Place::$case as u8 { return Some($name::$case); })+
                    None
                }

                fn key_type() -> $crate::Type {
                    $crate::Type::Variant(::std::vec![$((::std::stringify!($case).trim_start_matches("r#"), None)),+])
                }
            }
        };
    };
    (struct $name:ident { $($field:ident),+ $(,)? }) => {
        const _: () = {
            fn write<K: $crate::Key>(key: &K, bytes: &mut Vec<u8>) {
                $crate::ToKey::<K>::write(key, bytes);
            }

            fn field<K: $crate::Key>(name: &'static str, _get: fn(&$name) -> &K) -> $crate::Field {
                $crate::Field::new(name.trim_start_matches("r#"), K::key_type())
            }

            impl $crate::ToKey<$name> for $name {
                fn write(&self, bytes: &mut Vec<u8>) {
                    $(write(&self.$field, bytes);)+
                }
            }

            impl $crate::Key for $name {
                fn read(bytes: &mut &[u8]) -> Option<Self> {
                    Some($name { $($field: $crate::Key::read(bytes)?),+ })
                }

                fn key_type() -> $crate::Type {
                    $crate::Type::Record(::std::vec![$(field(::std::stringify!($field), |key| &key.$field)),+])
                }
            }
        };
    };
}

#[cfg(test)]
mod tests;
