//! The macros of `zraft-backend`, which re-exports and documents them.

mod api;
mod backend;
mod call;
mod types;

use proc_macro::TokenStream;
use syn::parse_macro_input;

#[proc_macro_attribute]
pub fn api(options: TokenStream, item: TokenStream) -> TokenStream {
    api::expand(options.into(), parse_macro_input!(item)).into()
}

#[proc_macro_derive(Backend, attributes(backend))]
pub fn backend(item: TokenStream) -> TokenStream {
    backend::expand(&parse_macro_input!(item)).unwrap_or_else(syn::Error::into_compile_error).into()
}
