//! The attribute `#[boxed]`, which shortens the build.
//!
//! The code of an `async fn` is generated again in each crate that awaits it. That of a boxed future
//! is generated once.
//!
//! `async-trait` and `async-recursion` also box futures, but give each reference its own lifetime,
//! with a `where` clause. In such a function, the compiler uses none of its caches to prove that the
//! future is `Send`, which is slow for one that refers to a node's state.

use proc_macro::TokenStream;
use quote::{ToTokens as _, quote, quote_spanned};
use syn::visit_mut::{self, VisitMut};
use syn::{Ident, ItemFn, Lifetime, ReceiverKind, ReturnType, parse_macro_input, parse_quote};

/// Makes an `async fn` return a boxed future that is `Send`. Named arguments live until it ends.
#[proc_macro_attribute]
pub fn boxed(_options: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let signature = &mut function.sig;
    if signature.asyncness.take().is_none() || !signature.generics.params.is_empty() {
        let message = "`boxed` needs an `async fn` without generic parameters";
        return syn::Error::new_spanned(&signature.ident, message).into_compile_error().into();
    }
    signature.generics.params.push(parse_quote!('call));
    let mut arguments = Arguments::default();
    signature.inputs.iter_mut().for_each(|input| arguments.visit_fn_arg_mut(input));
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => output.to_token_stream(),
    };
    signature.output = parse_quote! {
        -> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> + Send + 'call>>
    };
    let names = arguments.names;
    let body = &function.block.stmts;
    // A block captures only what it names, and would drop the other arguments before it runs.
    let captures = quote!(#(let _ = &#names;)*);
    // Coverage counts only a block with a position in the source.
    let future =
        quote_spanned!(function.block.brace_token.span=> async move { #captures #(#body)* });
    function.block.stmts = parse_quote!(Box::pin(#future));
    function.into_token_stream().into()
}

/// Collects the names of the arguments, and gives all references the same lifetime.
#[derive(Default)]
struct Arguments {
    names: Vec<Ident>,
}

impl VisitMut for Arguments {
    fn visit_pat_ident_mut(&mut self, pattern: &mut syn::PatIdent) {
        self.names.push(pattern.ident.clone());
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        self.names.push(receiver.self_token.into());
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| parse_quote!('call));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('call));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('call);
        }
    }
}
