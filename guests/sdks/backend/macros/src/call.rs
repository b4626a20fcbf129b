//! Reads a method of an API as a call.

use syn::spanned::Spanned;
use syn::{
    Attribute, Error, FnArg, Ident, LitStr, Pat, PatType, ReceiverKind, Result, ReturnType, TraitItemFn, Type,
    parse_quote,
};

use crate::types;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Command,
    /// A command that takes a `Session`.
    Ephemeral,
    /// A command that takes an `Option<Session>`.
    MaybeEphemeral,
    Query,
}

pub enum Parameter {
    Argument(Box<Argument>),
    /// `&mut Apply` or `&mut Query`.
    Context,
    Session,
}

/// A parameter that the client sends.
pub struct Argument {
    pub name: Ident,
    pub ty: Type,
    pub serde: Vec<Attribute>,
}

/// The options in `#[call(…)]`, which give a call the JSON that an enum had.
#[derive(Default)]
pub struct Form {
    pub rename: Option<LitStr>,
    pub is_unnamed: bool,
    pub is_untagged: bool,
    pub reply_tag: Option<LitStr>,
}

pub struct Call {
    pub name: Ident,
    pub kind: Kind,
    pub parameters: Vec<Parameter>,
    pub reply: Type,
    pub error: Option<Type>,
    pub form: Form,
    pub docs: Vec<Attribute>,
    /// Its `#[cfg]` attributes.
    pub conditions: Vec<Attribute>,
}

impl Call {
    /// Also removes the attributes that only this macro knows, even if it fails.
    pub fn read(method: &mut TraitItemFn) -> Result<Self> {
        let options = take(&mut method.attrs, "call");
        let parameters: Vec<_> = (method.sig.inputs.iter_mut())
            .filter_map(|input| if let FnArg::Typed(parameter) = input { Some(parameter) } else { None })
            .map(|parameter| (take(&mut parameter.attrs, "serde"), parameter.clone()))
            .collect();

        let signature = &method.sig;
        if signature.asyncness.is_some() || !signature.generics.params.is_empty() {
            return Err(Error::new_spanned(signature, "a call is neither async nor generic"));
        }
        let mut kind = match signature.receiver().map(|receiver| &receiver.kind) {
            Some(ReceiverKind::Reference(_, _, Some(_))) => Kind::Command,
            Some(ReceiverKind::Reference(_, _, None)) => Kind::Query,
            _ => return Err(Error::new_spanned(signature, "a command takes `&mut self`, and a query `&self`")),
        };

        let parameters = parameters.into_iter().map(|(serde, it)| read_parameter(it, serde, &mut kind));
        let parameters = parameters.collect::<Result<_>>()?;
        let (reply, error) = read_result(&signature.output)?;
        let having = |name| method.attrs.iter().filter(|it| it.path().is_ident(name)).cloned().collect();
        let (name, form) = (signature.ident.clone(), read_form(&options)?);
        Ok(Self { name, kind, parameters, reply, error, form, docs: having("doc"), conditions: having("cfg") })
    }

    pub fn arguments(&self) -> impl Iterator<Item = &Argument> {
        self.parameters.iter().filter_map(|it| if let Parameter::Argument(it) = it { Some(&**it) } else { None })
    }
}

fn take(attributes: &mut Vec<Attribute>, name: &str) -> Vec<Attribute> {
    attributes.extract_if(.., |attribute| attribute.path().is_ident(name)).collect()
}

/// A session among the parameters changes the `kind`.
fn read_parameter(parameter: PatType, serde: Vec<Attribute>, kind: &mut Kind) -> Result<Parameter> {
    let refuse = |message| Err(Error::new_spanned(&parameter, message));
    let ty = &*parameter.ty;
    if parameter.attrs.iter().any(|attribute| attribute.path().is_ident("cfg")) {
        return refuse("`cfg` can only leave out a whole call");
    }

    if let Type::Reference(reference) = ty {
        return match (types::is(&reference.elem, "Apply"), types::is(&reference.elem, "Query"), *kind) {
            (true, _, Kind::Query) => refuse("a method with `&self` is a query, whose context is `&mut Query`"),
            (true, ..) | (_, true, Kind::Query) => Ok(Parameter::Context),
            (_, true, _) => refuse("a query must change nothing, so it takes `&self`, and not `&mut self`"),
            _ => refuse("an argument is sent to the backend, so it must own its data, as `String` and `Vec` do"),
        };
    }

    let is_optional = types::inside(ty, "Option").is_some_and(|inner| types::is(inner, "Session"));
    if is_optional || types::is(ty, "Session") {
        if *kind != Kind::Command {
            return refuse("only a command, which has `&mut self`, can take a `Session`, and only one");
        }
        *kind = if is_optional { Kind::MaybeEphemeral } else { Kind::Ephemeral };
        return Ok(Parameter::Session);
    }

    let Pat::Ident(pattern) = &*parameter.pat else { return refuse("an argument needs a name, by which JSON has it") };
    Ok(Parameter::Argument(Box::new(Argument { name: pattern.ident.clone(), ty: ty.clone(), serde })))
}

/// Returns the types of the reply and of the error.
fn read_result(output: &ReturnType) -> Result<(Type, Option<Type>)> {
    let ReturnType::Type(_, ty) = output else { return Ok((parse_quote!(()), None)) };
    let (reply, error) = match types::arguments_of(ty, "Result").as_deref() {
        None => (&**ty, None),
        Some(&[reply, error]) => (reply, Some(error)),
        Some(_) => return Err(Error::new(ty.span(), "name the error too, as in `Result<u64, Error>`")),
    };
    if let Some(borrowed) = [Some(reply), error].into_iter().flatten().find(|ty| matches!(ty, Type::Reference(_))) {
        return Err(Error::new_spanned(borrowed, "a result is sent to the client, so it must own its data"));
    }
    Ok((reply.clone(), error.cloned()))
}

fn read_form(attributes: &[Attribute]) -> Result<Form> {
    let mut form = Form::default();
    for attribute in attributes {
        attribute.parse_nested_meta(|option| {
            match option.path.require_ident()?.to_string().as_str() {
                "rename" => form.rename = Some(option.value()?.parse()?),
                "reply" => form.reply_tag = Some(option.value()?.parse()?),
                "unnamed" => form.is_unnamed = true,
                "untagged" => form.is_untagged = true,
                _ => return Err(option.error("the options of a call are `rename`, `unnamed`, `untagged` and `reply`")),
            }
            Ok(())
        })?;
    }
    Ok(form)
}
