//! The `#[api]` macro. Each method of the annotated trait is a *call* that clients can make. The macro generates:
//!
//! - The messages: one enum for commands and one for queries, with a variant for each call.
//! - For the backend, the code that decodes a message and runs the matching method.
//! - For clients, one function per method. The function builds the call.

use proc_macro2::{Span, TokenStream};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Error, Ident, ItemTrait, TraitItem};

use crate::call::{Argument, Call, Kind, Parameter};
use crate::types;

/// Expands `#[api]`. Even if there are errors, the output contains the trait and the code for its valid methods. This
/// avoids follow-up compiler errors at every use of the trait or of those methods.
pub fn expand(options: TokenStream, mut item: ItemTrait) -> TokenStream {
    let (mut calls, mut errors) = (Vec::new(), Vec::new());
    if !options.is_empty() {
        errors.push(Error::new_spanned(options, "`api` has no options; a method can have `#[call(…)]`"));
    }
    if !item.generics.params.is_empty() {
        errors.push(Error::new_spanned(&item.generics, "an API is not generic"));
    }
    for member in &mut item.items {
        let call = match member {
            TraitItem::Fn(method) => Call::read(method),
            other => Err(Error::new_spanned(other, "an API has only methods")),
        };
        match call {
            Ok(call) => calls.push(call),
            Err(error) => errors.push(error),
        }
    }

    // Put untagged calls last, because serde requires untagged variants to be at the end of their enum.
    calls.sort_by_key(|call| call.form.is_untagged);
    let generated = generate(&item, &calls);
    let errors = errors.iter().map(Error::to_compile_error);
    quote!(#[allow(clippy::too_many_arguments)] #item #generated #(#errors)*)
}

fn generate(item: &ItemTrait, calls: &[Call]) -> TokenStream {
    let ItemTrait { vis, ident: name, .. } = item;
    let (api, marker) = (format_ident!("{name}Api"), format_ident!("{name}Calls"));
    let (commands, queries) = (format_ident!("__{name}Command"), format_ident!("__{name}Query"));
    let (of_queries, of_commands): (Vec<_>, Vec<_>) = calls.iter().partition(|call| call.kind == Kind::Query);

    let messages = [(&commands, &of_commands), (&queries, &of_queries)];
    let enums = messages.map(|(message, calls)| message_enum(message, calls));
    let [apply, query] =
        messages.map(|(message, calls)| calls.iter().map(|call| arm(name, message, call)).collect::<TokenStream>());
    let functions = calls.iter().map(|call| {
        let function = function(&api, if call.kind == Kind::Query { &queries } else { &commands }, call);
        let Call { docs, conditions, .. } = call;
        quote!(#(#docs)* #(#conditions)* #[must_use = "this only builds the call"] #[allow(clippy::too_many_arguments)] #vis #function)
    });
    let ephemeral = calls.iter().filter(|call| matches!(call.kind, Kind::Ephemeral | Kind::MaybeEphemeral));
    let ephemeral = ephemeral.map(|Call { conditions, .. }| quote!(#(#conditions)* ()));

    let doc = format!("Stands for [`{name}`] in the type of a client's handle, and in `#[backend(api = …)]`.");
    let [backend, bytes, at] = locals();
    quote! {
        #[doc = #doc]
        #vis type #api = ::core::marker::PhantomData<#marker>;

        #[doc(hidden)]
        #[derive(Debug)]
        pub enum #marker {}

        #(#enums)*
        #(#functions)*

        impl<__Backend: #name> ::zraft_backend::typed::Dispatch<__Backend> for #marker {
            const HAS_EPHEMERAL_CALLS: bool = !<[()]>::is_empty(&[#(#ephemeral),*]);

            fn apply(#backend: &mut __Backend, #bytes: &[u8], #at: &mut ::zraft_backend::Apply) -> ::zraft_backend::typed::Reply {
                match ::zraft_backend::typed::decode::<#commands>(#bytes, "command")? { #apply }
            }

            fn query(#backend: &__Backend, #bytes: &[u8], #at: &mut ::zraft_backend::Query) -> ::zraft_backend::typed::Reply {
                match ::zraft_backend::typed::decode::<#queries>(#bytes, "query")? { #query }
            }
        }
    }
}

/// The parameter names of the generated `apply` and `query`. `Span::mixed_site` makes these names hygienic, so a user's
/// argument named `at`, for example, does not shadow the parameter `at`.
fn locals() -> [Ident; 3] {
    ["backend", "bytes", "at"].map(|name| Ident::new(name, Span::mixed_site()))
}

fn message_enum(name: &Ident, calls: &[&Call]) -> TokenStream {
    let variants = calls.iter().map(|call| {
        let Call { name, form, conditions, .. } = call;
        let rename = form.rename.iter();
        let untagged = form.is_untagged.then(|| quote!(#[serde(untagged)]));
        let fields = with_fields(call, |argument| field(argument, !is_positional(call)));
        quote!(#(#conditions)* #(#[serde(rename = #rename)])* #untagged #name #fields)
    });
    quote! {
        #[derive(::zraft_backend::typed::serde::Serialize, ::zraft_backend::typed::serde::Deserialize)]
        #[serde(crate = "::zraft_backend::typed::serde", deny_unknown_fields)]
        #[allow(non_camel_case_types, clippy::large_enum_variant, clippy::enum_variant_names)]
        enum #name { #(#variants),* }
    }
}

fn field(Argument { name, ty, serde }: &Argument, is_named: bool) -> TokenStream {
    let has_option = |option: &str| {
        let words = serde.iter().flat_map(|it| it.meta.require_list()).flat_map(|list| list.tokens.clone());
        words.into_iter().any(|word| word.to_string() == option)
    };
    let is_custom = ["with", "deserialize_with", "flatten"].into_iter().any(has_option);
    let is_checked = types::may_have_fields(ty) && !is_custom;
    let check =
        is_checked.then(|| quote_spanned!(ty.span()=> #[serde(deserialize_with = "::zraft_backend::typed::strict")]));

    // `check` adds `deserialize_with`, which makes serde reject a missing `Option` field. `#[serde(default)]` restores
    // the usual behavior: the missing field becomes `None`.
    let needs_default = is_checked && is_named && types::is(ty, "Option") && !has_option("default");
    let default = needs_default.then(|| quote!(#[serde(default)]));
    // Leave a `None` argument out of the message. An older backend may not know the argument, and backends refuse calls
    // with unknown fields.
    let omits_none = is_named && types::is(ty, "Option") && serde.is_empty();
    let omit = omits_none.then(|| quote!(#[serde(skip_serializing_if = "::core::option::Option::is_none")]));
    let name = is_named.then(|| quote!(#name:));
    quote!(#(#serde)* #check #default #omit #name #ty)
}

fn is_positional(call: &Call) -> bool {
    call.form.is_unnamed || call.form.is_untagged
}

/// Generates the fields of a call's enum variant: `{ a, b }`, `(a, b)`, or nothing if the call has no arguments.
/// The closure `field` generates each field, so the result can serve in a definition, a pattern or an expression.
fn with_fields(call: &Call, field: impl Fn(&Argument) -> TokenStream) -> TokenStream {
    let fields: Vec<_> = call.arguments().map(field).collect();
    match fields[..] {
        [] => TokenStream::new(),
        _ if is_positional(call) => quote!((#(#fields),*)),
        _ => quote!({ #(#fields),* }),
    }
}

fn variant(message: &Ident, call: &Call) -> TokenStream {
    let (name, fields) = (&call.name, with_fields(call, |argument| argument.name.to_token_stream()));
    quote!(#message::#name #fields)
}

fn tag(call: &Call) -> TokenStream {
    match &call.form.reply_tag {
        None => quote!(::zraft_backend::typed::Tag::None),
        Some(tag) if types::is_unit(&call.reply) => quote!(::zraft_backend::typed::Tag::Alone(#tag)),
        Some(tag) => quote!(::zraft_backend::typed::Tag::Around(#tag)),
    }
}

/// Generates the match arm for one call. The arm runs the backend's method, and encodes the reply.
fn arm(api: &Ident, message: &Ident, call: &Call) -> TokenStream {
    let Call { name, reply, conditions, .. } = call;
    let [backend, _, at] = locals();
    let [session, result] = ["session", "result"].map(|name| Ident::new(name, Span::mixed_site()));

    let text = name.unraw().to_string();
    let check_session = match call.kind {
        Kind::Command => quote!(::zraft_backend::typed::no_session(#at, #text)?;),
        Kind::Ephemeral => quote!(let #session = ::zraft_backend::typed::session(#at, #text)?;),
        Kind::MaybeEphemeral => quote!(let #session = ::zraft_backend::typed::session(#at, #text).ok();),
        Kind::Query => TokenStream::new(),
    };
    let parameters = call.parameters.iter().map(|parameter| match parameter {
        Parameter::Argument(argument) => &argument.name,
        Parameter::Context => &at,
        Parameter::Session => &session,
    });

    // Give `refuse` the span of the error type, and `encode` the span of the reply type. If either type lacks serde's
    // traits, the compiler then points to that type in the user's trait.
    let refuse = call
        .error
        .as_ref()
        .map(|error| quote_spanned!(error.span()=> .map_err(::zraft_backend::typed::refusal::<#error>)?));
    let encode = quote_spanned!(reply.span()=> ::zraft_backend::typed::reply::<#reply>);
    let (variant, tag) = (variant(message, call), tag(call));
    quote! {
        #(#conditions)*
        #variant => {
            #check_session
            let #result = <__Backend as #api>::#name(#backend, #(#parameters),*) #refuse;
            #encode(&#result, #tag)
        }
    }
}

/// Generates the function that clients and tests use to build a call.
fn function(api: &Ident, message: &Ident, call: &Call) -> TokenStream {
    let Call { name, reply, .. } = call;
    let parameters = call.arguments().map(|Argument { name, ty, .. }| quote!(#name: #ty));
    let kind = match call.kind {
        Kind::Command => quote!(Command),
        Kind::Ephemeral => quote!(Ephemeral),
        Kind::MaybeEphemeral => quote!(MaybeEphemeral),
        Kind::Query => quote!(Query),
    };
    let (outcome, decode) = match &call.error {
        Some(error) => (quote!(::core::result::Result<#reply, #error>), quote!(decode_result::<#reply, #error>)),
        None => (quote!((#reply,)), quote!(decode_reply::<#reply>)),
    };

    let encode = if call.form.is_untagged { quote!(encode_untagged) } else { quote!(encode) };
    let hides_no_error = call.error.is_none().then(|| {
        quote_spanned! {reply.span()=>
            const _: () = {
                #[allow(unused_imports)]
                use ::zraft_backend::typed::OtherReply as _;
                ::std::assert!(
                    !::zraft_backend::typed::ReplyType::<#reply>::IS_RESULT,
                    "write `Result<…, …>` instead of an alias, or its `Err` would be no refusal"
                );
            };
        }
    });
    let (variant, tag) = (variant(message, call), tag(call));
    quote! {
        fn #name(#(#parameters),*) -> ::zraft_backend::Call<#api, ::zraft_backend::kind::#kind, #outcome> {
            #hides_no_error
            ::zraft_backend::typed::call(::zraft_backend::typed::#encode(&#variant), |reply| ::zraft_backend::typed::#decode(reply, #tag))
        }
    }
}
