//! The derive macros that make Kafka messages from annotated structs: codec, `Default` and schema.
//!
//! `klamm_protocol::message` describes the attributes. `declaration` parses a struct, `codec` generates its decoding
//! and encoding, `schema` its description.

mod codec;
mod declaration;
mod schema;

use proc_macro::TokenStream;
use quote::quote;
use syn::{DeriveInput, parse_macro_input};

use declaration::Declaration;

/// A whole message: `#[message(kind = "request", key = 0, versions = "0-13", flexible = "9+")]`.
#[proc_macro_derive(Message, attributes(message, field))]
pub fn derive_message(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    let output = Declaration::of_message(&input).map(|(declaration, head)| {
        let body = expand(&declaration);
        let message = schema::message(&declaration, &head);
        quote!(#body #message)
    });
    output.unwrap_or_else(syn::Error::into_compile_error).into()
}

/// A part of a message.
#[proc_macro_derive(Struct, attributes(field))]
pub fn derive_struct(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    let output = Declaration::of_struct(&input).map(|declaration| expand(&declaration));
    output.unwrap_or_else(syn::Error::into_compile_error).into()
}

fn expand(declaration: &Declaration) -> proc_macro2::TokenStream {
    let name = &declaration.name;
    let schema = schema::structure(declaration);
    let (decode, encode, default, errors) = (
        codec::decode(declaration),
        codec::encode(declaration),
        codec::default(declaration),
        codec::errors(declaration),
    );
    let throttle = codec::throttle_time(declaration);
    // Inlining decodes a struct directly into its place, instead of moving it up level by level, and so halves the
    // time of decoding. Most structs are used in one place only, so the code does not grow.
    quote! {
        impl ::core::default::Default for #name {
            #[inline]
            fn default() -> Self {
                #default
            }
        }

        impl ::klamm_protocol::Struct for #name {
            const SCHEMA: &'static ::klamm_protocol::StructSchema = #schema;

            #[inline]
            fn decode(
                input: &mut ::klamm_protocol::Decoder,
                version: i16,
                flexible: bool,
            ) -> ::core::result::Result<Self, ::klamm_protocol::DecodeError> {
                let _ = version;
                #decode
            }

            #[inline]
            fn encode(
                &self,
                out: &mut ::klamm_protocol::Encoder,
                version: i16,
                flexible: bool,
            ) -> ::core::result::Result<(), ::klamm_protocol::EncodeError> {
                let _ = version;
                #encode
            }

            fn errors(&self, on_error: &mut dyn FnMut(::klamm_protocol::ErrorCode)) {
                let _ = &on_error;
                #errors
            }

            #throttle
        }
    }
}
