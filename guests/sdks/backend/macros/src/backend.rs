//! `#[derive(Backend)]`: implements the trait for a state that implements an API, and exports it.

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Attribute, Data, DeriveInput, Error, Expr, Field, Member, Result, Type};

use crate::types;

const OPTIONS: &str = "the options are `api`, `version`, `init`, `migrations`, `accept`, `streams`, `timers`, `on_end`, \
                       `strict_upgrades`, `strict_checks` and `own_allocator`";

#[derive(Default)]
struct Options {
    api: Option<Type>,
    version: Option<Expr>,
    init: Option<Expr>,
    migrations: Option<Expr>,
    accept: Option<Expr>,
    streams: Option<Expr>,
    has_timers: bool,
    on_end: Option<Expr>,
    strict_upgrades: Option<Expr>,
    strict_checks: Option<Expr>,
    has_own_allocator: bool,
}

pub fn expand(input: &DeriveInput) -> Result<TokenStream> {
    let name = &input.ident;
    if !input.generics.params.is_empty() {
        return Err(Error::new_spanned(&input.generics, "a backend is not generic"));
    }
    let options = read_options(&input.attrs)?;
    let (Some(api), Some(version)) = (&options.api, &options.version) else {
        return Err(Error::new_spanned(name, r#"a backend needs `#[backend(api = YourApi, version = "name 1")]`"#));
    };

    let [session, at] = locals();
    let mut ends = removals(&input.data)?;
    ends.extend(options.on_end.iter().map(|on_end| quote_spanned!(on_end.span()=> (#on_end)(self, #session, #at);)));
    let dispatch = quote_spanned!(api.span()=> <#api as ::zraft_backend::typed::Dispatch<#name>>);
    let needs_an_end = ends.is_empty().then(|| {
        quote_spanned! {api.span()=>
            const _: () = ::std::assert!(
                !#dispatch::HAS_EPHEMERAL_CALLS,
                "the API has ephemeral calls, but nothing removes their data: add a field of the type `Ephemeral`, or `on_end`"
            );
        }
    });

    let init = match &options.init {
        Some(init) => quote_spanned!(init.span()=> #init),
        None => quote_spanned!(name.span()=> ::zraft_backend::typed::default::<#name>),
    };
    let [strict_upgrades, strict_checks] =
        [&options.strict_upgrades, &options.strict_checks].map(|it| it.as_ref().map_or(quote!(true), |it| quote!(#it)));
    let (migrations, streams, accept) = (options.migrations.iter(), options.streams.iter(), options.accept.iter());
    let timers = options.has_timers.then(|| quote!(, timers));
    let exported_streams = options.streams.as_ref().map(|_| quote!(, streams));
    let allocator = (!options.has_own_allocator).then(|| {
        quote! {
            #[cfg(target_arch = "wasm32")]
            const _: () = {
                #[global_allocator]
                static ALLOCATOR: ::zraft_backend::Allocator = ::zraft_backend::Allocator::new();
            };
        }
    });

    Ok(quote! {
        impl ::zraft_backend::Backend for #name {
            const VERSION: &'static str = #version;
            const STRICT_UPGRADES: bool = #strict_upgrades;
            const STRICT_CHECKS: bool = #strict_checks;
            #(const MIGRATIONS: &'static [(&'static str, ::zraft_backend::Migration<Self>)] = #migrations;)*
            #(const STREAMS: &'static [(&'static str, ::zraft_backend::Readers)] = #streams;)*
            type Codec = ::zraft_backend::typed::Codec;
            type Command = ::std::vec::Vec<u8>;
            type Query = ::std::vec::Vec<u8>;
            type Reply = ::zraft_backend::typed::Encoded;

            fn init(config: &[u8]) -> ::std::result::Result<Self, ::std::string::String> {
                (#init)(config)
            }

            fn apply(&mut self, command: Self::Command, at: &mut ::zraft_backend::Apply) -> ::zraft_backend::typed::Reply {
                #dispatch::apply(self, &command, at)
            }

            fn query(&self, query: Self::Query, at: &mut ::zraft_backend::Query) -> ::zraft_backend::typed::Reply {
                #dispatch::query(self, &query, at)
            }

            fn expire_session(&mut self, #session: u64, #at: &mut ::zraft_backend::Apply) {
                let #session = ::zraft_backend::Session::from_id(#session);
                #(#ends)*
            }

            #(fn accept(origin: &::zraft_backend::Origin) -> ::std::result::Result<(), ::std::string::String> {
                (#accept)(origin)
            })*
        }

        impl ::zraft_backend::typed::Serves for #name {
            type Api = #api;
        }

        #needs_an_end
        #allocator
        ::zraft_backend::export!(#name #timers #exported_streams);
    })
}

fn locals() -> [syn::Ident; 2] {
    ["session", "at"].map(|name| syn::Ident::new(name, Span::mixed_site()))
}

fn read_options(attributes: &[Attribute]) -> Result<Options> {
    let mut options = Options::default();
    for attribute in attributes.iter().filter(|it| it.path().is_ident("backend")) {
        attribute.parse_nested_meta(|option| {
            let value = || option.value()?.parse().map(Some);
            match option.path.require_ident()?.to_string().as_str() {
                "api" => options.api = Some(option.value()?.parse()?),
                "version" => options.version = value()?,
                "init" => options.init = value()?,
                "migrations" => options.migrations = value()?,
                "accept" => options.accept = value()?,
                "streams" => options.streams = value()?,
                "timers" => options.has_timers = true,
                "on_end" => options.on_end = value()?,
                "strict_upgrades" => options.strict_upgrades = value()?,
                "strict_checks" => options.strict_checks = value()?,
                "own_allocator" => options.has_own_allocator = true,
                _ => return Err(option.error(OPTIONS)),
            }
            Ok(())
        })?;
    }
    Ok(options)
}

/// The statements that remove a session's entries from each ephemeral field. All hooks come last, so that none of them can
/// give an entry to that session again.
fn removals(data: &Data) -> Result<Vec<TokenStream>> {
    let Data::Struct(data) = data else { return Ok(Vec::new()) };
    let fields = data.fields.iter().zip(data.fields.members());
    let (removals, hooks): (Vec<_>, Vec<_>) =
        fields.filter_map(|(field, member)| removal(field, &member).transpose()).collect::<Result<_>>()?;
    Ok([removals, hooks].concat())
}

/// Returns the removal from a field, and the calls of its hook.
fn removal(field: &Field, member: &Member) -> Result<Option<(TokenStream, TokenStream)>> {
    let (mut is_ephemeral, mut hook) = (types::is(&field.ty, "Ephemeral"), None::<Expr>);
    for attribute in field.attrs.iter().filter(|it| it.path().is_ident("backend")) {
        is_ephemeral = true;
        attribute.parse_nested_meta(|option| {
            if option.path.is_ident("on_end") {
                hook = Some(option.value()?.parse()?);
            } else if !option.path.is_ident("ephemeral") {
                return Err(option.error("the options of a field are `on_end` and `ephemeral`"));
            }
            Ok(())
        })?;
    }
    if !is_ephemeral {
        return Ok(None);
    }

    let [session, at] = locals();
    let removed = format_ident!("_removed_{}", member, span = Span::mixed_site());
    let removal = quote_spanned!(field.ty.span()=> let #removed = self.#member.remove_session(#session););
    let calls =
        hook.map(|hook| quote_spanned!(hook.span()=> for (key, value) in #removed { (#hook)(self, key, value, #at); }));
    Ok(Some((removal, calls.unwrap_or_default())))
}
