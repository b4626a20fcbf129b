mod encoding;
#[cfg(feature = "client")]
mod json;
mod random;

use super::*;

fn function(params: &[(&str, Type)], result: Option<Type>) -> Function {
    let params = params.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect();
    Function { docs: None, params, result }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn list(element: Type) -> Type {
    Type::List(Box::new(element))
}

fn option(inner: Type) -> Type {
    Type::Option(Box::new(inner))
}

fn some(value: Value) -> Value {
    Value::Option(Some(Box::new(value)))
}

fn record(name: &str, fields: &[(&str, Type)]) -> Type {
    let fields = fields.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect();
    Type::Record { name: Some(name.to_owned()), fields }
}

/// `circle(f32)`, `square(u8)` or `point`
fn shape() -> Type {
    let cases = [("circle", Some(Type::F32)), ("square", Some(Type::U8)), ("point", None)];
    Type::Variant {
        name: Some("shape".to_owned()),
        cases: cases.into_iter().map(|(name, ty)| (name.to_owned(), ty)).collect(),
    }
}

/// A type that is nested `levels` deep.
fn nested(levels: usize) -> Type {
    (1..levels).fold(Type::Bool, |inner, _| record("level", &[("inner", inner)]))
}
