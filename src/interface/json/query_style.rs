//! How an argument is written in the query string of a URL.
//!
//! Any argument can be written as JSON. Tools that generate clients from OpenAPI cannot do that, so flat lists and
//! records also have the forms that these tools write. The OpenAPI document and the node's parser both follow this
//! classification.

use crate::interface::Type;

/// The form of a type in a query string, apart from JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryStyle<'a> {
    /// A number, a boolean or a string: `seats=2`.
    Scalar,
    /// A list of scalars, or flags, with the parameter repeated for each element: `ids=1&ids=2`.
    Repeated(&'a Type),
    /// A record of scalars, with a parameter for each field: `item[count]=1`.
    Fields(&'a [(String, Type)]),
    /// A nested value, which has no other form.
    Json,
}

impl Type {
    /// The form of this type in a query string. An option has the form of its value.
    pub(crate) fn query_style(&self) -> QueryStyle<'_> {
        match self.without_option() {
            ty if ty.is_scalar() => QueryStyle::Scalar,
            Self::List(element) if element.is_scalar() => QueryStyle::Repeated(element),
            Self::Flags { .. } => QueryStyle::Repeated(&Self::String),
            Self::Record { fields, .. } if fields.iter().all(|(_, ty)| ty.without_option().is_scalar()) => {
                QueryStyle::Fields(fields)
            }
            _ => QueryStyle::Json,
        }
    }

    /// The value of an argument that a query string does not mention, if it has one. Tools write nothing for an empty
    /// list or record.
    pub(crate) fn query_default(&self) -> Option<serde_json::Value> {
        let is_option = |ty: &Self| matches!(ty, Self::Option(_));
        match self.query_style() {
            _ if is_option(self) => Some(serde_json::Value::Null),
            QueryStyle::Repeated(_) => Some(serde_json::json!([])),
            QueryStyle::Fields(fields) if fields.iter().all(|(_, ty)| is_option(ty)) => Some(serde_json::json!({})),
            _ => None,
        }
    }

    /// The type of an option's value, unless that is an option too. Any other type is returned as it is.
    pub(crate) fn without_option(&self) -> &Self {
        match self {
            Self::Option(inner) if !matches!(**inner, Self::Option(_)) => inner,
            ty => ty,
        }
    }

    /// Whether every value of this type is a string in JSON.
    pub(crate) fn is_string(&self) -> bool {
        match self {
            Self::String | Self::Char | Self::Enum { .. } => true,
            Self::List(element) => **element == Self::U8,
            _ => false,
        }
    }

    fn is_scalar(&self) -> bool {
        match self {
            Self::List(_) => self.is_string(),
            Self::Option(_) | Self::Result { .. } | Self::Tuple(_) => false,
            Self::Record { .. } | Self::Variant { .. } | Self::Flags { .. } => false,
            _ => true,
        }
    }
}
