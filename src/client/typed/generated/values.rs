//! Converts between Rust types and the JSON of services. The functions are for generated code.
//!
//! serde would need attributes for each difference: bytes, large integers, floats that are not finite, nested options.

use std::convert::Infallible;

pub use serde_json::Value as Json;

pub use crate::interface::ValueError;
use crate::interface::{Type, Value, summary};

/// A type that can be an argument of a service.
pub trait ToJson {
    /// Converts the value to the JSON of services.
    fn to_json(&self) -> Json;

    /// Directly inside an option, `null` is already taken.
    #[doc(hidden)]
    fn to_json_in_option(&self) -> Json {
        self.to_json()
    }

    /// A list of bytes has a form of its own.
    #[doc(hidden)]
    fn list_to_json(list: &[Self]) -> Json
    where
        Self: Sized,
    {
        list.iter().map(Self::to_json).collect()
    }
}

/// A type that can be a result of a service.
pub trait FromJson: Sized {
    /// Converts a value from the JSON of services.
    ///
    /// # Errors
    /// [`ValueError`] if it has another type.
    fn from_json(json: &Json) -> Result<Self, ValueError>;

    #[doc(hidden)]
    fn from_json_in_option(json: &Json) -> Result<Self, ValueError> {
        Self::from_json(json)
    }

    #[doc(hidden)]
    fn list_from_json(json: &Json) -> Result<Vec<Self>, ValueError> {
        let elements = json.as_array().ok_or_else(|| expected("a list", json))?;
        (0..elements.len()).map(|position| item(json, position)).collect()
    }
}

pub fn record<const N: usize>(fields: [(&str, Json); N]) -> Json {
    Json::Object(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// An optional field can be missing, and other fields are ignored.
pub fn field<T: FromJson>(record: &Json, name: &str) -> Result<T, ValueError> {
    let fields = record.as_object().ok_or_else(|| expected("a record", record))?;
    T::from_json(fields.get(name).unwrap_or(&Json::Null)).map_err(|error| error.in_field(name))
}

pub fn item<T: FromJson>(list: &Json, position: usize) -> Result<T, ValueError> {
    let item = list.get(position).ok_or_else(|| expected("a longer list", list))?;
    T::from_json(item).map_err(|error| error.in_element(position))
}

/// The name of a case of a variant, an enum or a result. Its value is the [`field`] of that name.
pub fn case(json: &Json) -> Option<&str> {
    json.as_str().or_else(|| json.as_object()?.keys().next().map(String::as_str))
}

pub fn flags<const N: usize>(flags: [(&str, bool); N]) -> Json {
    flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect()
}

pub fn flag(flags: &Json, name: &str) -> Result<bool, ValueError> {
    Ok(flags.as_array().ok_or_else(|| expected("flags", flags))?.iter().any(|set| set == name))
}

#[must_use]
pub fn expected(what: &str, found: &Json) -> ValueError {
    ValueError::expected(what, summary(found))
}

macro_rules! primitives {
    ($($rust:ty = $wit:ident $({ $($to:item)* } { $($from:item)* })?,)*) => {$(
        impl ToJson for $rust {
            fn to_json(&self) -> Json {
                Type::$wit.to_json(&Value::$wit(*self)).expect("the value has its type")
            }

            $($($to)*)?
        }

        impl FromJson for $rust {
            fn from_json(json: &Json) -> Result<Self, ValueError> {
                match Type::$wit.from_json(json)? {
                    Value::$wit(value) => Ok(value),
                    _ => unreachable!("the value has its type"),
                }
            }

            $($($from)*)?
        }
    )*};
}

primitives! {
    bool = Bool,
    i8 = S8,
    i16 = S16,
    u16 = U16,
    i32 = S32,
    u32 = U32,
    i64 = S64,
    u64 = U64,
    f32 = F32,
    f64 = F64,
    char = Char,
    u8 = U8 {
        fn list_to_json(bytes: &[u8]) -> Json {
            data_encoding::BASE64.encode(bytes).into()
        }
    } {
        fn list_from_json(json: &Json) -> Result<Vec<u8>, ValueError> {
            let bytes = json.as_str().and_then(|text| data_encoding::BASE64.decode(text.as_bytes()).ok());
            bytes.ok_or_else(|| expected("bytes", json))
        }
    },
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: ToJson, $($rest: ToJson),*> ToJson for ($first, $($rest,)*) {
            #[allow(non_snake_case)]
            fn to_json(&self) -> Json {
                let ($first, $($rest,)*) = self;
                Json::Array(vec![$first.to_json(), $($rest.to_json()),*])
            }
        }

        impl<$first: FromJson, $($rest: FromJson),*> FromJson for ($first, $($rest,)*) {
            fn from_json(json: &Json) -> Result<Self, ValueError> {
                let mut positions = 0..;
                let mut next = || positions.next().unwrap_or_default();
                Ok((item::<$first>(json, next())?, $(item::<$rest>(json, next())?,)*))
            }
        }

        tuples!($($rest)*);
    };
}

// The standard library's traits end at this length too. Longer tuples become structs.
tuples!(A B C D E F G H I J K L);

impl ToJson for str {
    fn to_json(&self) -> Json {
        self.into()
    }
}

impl ToJson for String {
    fn to_json(&self) -> Json {
        self.as_str().into()
    }
}

impl FromJson for String {
    fn from_json(json: &Json) -> Result<Self, ValueError> {
        json.as_str().map(str::to_owned).ok_or_else(|| expected("a string", json))
    }
}

impl<T: ToJson + ?Sized> ToJson for &T {
    fn to_json(&self) -> Json {
        T::to_json(self)
    }

    fn to_json_in_option(&self) -> Json {
        T::to_json_in_option(self)
    }
}

impl<T: ToJson> ToJson for [T] {
    fn to_json(&self) -> Json {
        T::list_to_json(self)
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn to_json(&self) -> Json {
        T::list_to_json(self)
    }
}

impl<T: FromJson> FromJson for Vec<T> {
    fn from_json(json: &Json) -> Result<Self, ValueError> {
        T::list_from_json(json)
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn to_json(&self) -> Json {
        self.as_ref().map_or(Json::Null, T::to_json_in_option)
    }

    fn to_json_in_option(&self) -> Json {
        self.iter().map(T::to_json_in_option).collect()
    }
}

impl<T: FromJson> FromJson for Option<T> {
    fn from_json(json: &Json) -> Result<Self, ValueError> {
        (!json.is_null()).then(|| T::from_json_in_option(json)).transpose()
    }

    fn from_json_in_option(json: &Json) -> Result<Self, ValueError> {
        let values = json.as_array().ok_or_else(|| expected("an option in an option", json))?;
        values.first().map(T::from_json_in_option).transpose()
    }
}

impl<T: ToJson, E: ToJson> ToJson for Result<T, E> {
    fn to_json(&self) -> Json {
        match self {
            Ok(value) => record([("ok", value.to_json())]),
            Err(error) => record([("err", error.to_json())]),
        }
    }
}

impl<T: FromJson, E: FromJson> FromJson for Result<T, E> {
    fn from_json(json: &Json) -> Result<Self, ValueError> {
        match case(json) {
            Some("ok") => field(json, "ok").map(Ok),
            Some("err") => field(json, "err").map(Err),
            _ => Err(expected("a result", json)),
        }
    }
}

impl ToJson for () {
    fn to_json(&self) -> Json {
        Json::Null
    }
}

/// A value that an upgrade has added is ignored.
impl FromJson for () {
    fn from_json(_: &Json) -> Result<Self, ValueError> {
        Ok(())
    }
}

impl ToJson for Infallible {
    fn to_json(&self) -> Json {
        match *self {}
    }
}

impl FromJson for Infallible {
    fn from_json(json: &Json) -> Result<Self, ValueError> {
        Err(expected("no error", json))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    /// Sends a value through the encoding of its type, as an argument that the service returns.
    fn assert_round_trip<T: ToJson + FromJson + Debug>(ty: &Type, value: &T) {
        let returned = ty.to_json(&ty.from_json(&value.to_json()).unwrap()).unwrap();
        assert_eq!(format!("{:?}", T::from_json(&returned).unwrap()), format!("{value:?}"));
    }

    #[test]
    fn values_that_plain_json_cannot_hold_survive() {
        let [list, option] = [Type::List, Type::Option].map(|of| move |ty| of(Box::new(ty)));
        assert_round_trip(&list(Type::F64), &vec![f64::NAN, f64::NEG_INFINITY, -0.0, 0.1]);
        assert_round_trip(&Type::Tuple(vec![Type::U64, Type::S64, Type::F32]), &(u64::MAX, i64::MIN, 0.1_f32));
        assert_round_trip(&list(list(Type::U8)), &vec![vec![0_u8, 255], vec![]]);
        let nested = vec![None, Some(None), Some(Some(None)), Some(Some(Some(7_u8)))];
        assert_round_trip(&list(option(option(option(Type::U8)))), &nested);
        let result = Type::Result { ok: None, err: Some(Box::new(option(Type::Char))) };
        assert_round_trip(&list(result), &vec![Ok(()), Err(None), Err(Some('é'))]);
    }

    #[test]
    fn a_value_of_another_type_is_named_by_its_path() {
        let error = field::<Vec<String>>(&serde_json::json!({ "names": ["a", 1] }), "names").unwrap_err();
        assert_eq!(error.path(), "names[1]");
    }
}
