//! The [`macro@boxed`] attribute, and the macros that identify a build.

mod commit;

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Makes an `async fn` return a boxed future, so that only its own crate compiles it.
///
/// Otherwise, every crate that awaits the function compiles it again, with all the futures inside it.
/// A call costs one allocation, so the functions that run for each batch stay unboxed.
///
/// The function may not declare generic parameters. Its elided lifetimes become one, which a
/// `self` that is passed by value must outlive.
///
/// ```
/// #[millrace_macros::boxed]
/// async fn longer(first: &str, second: std::borrow::Cow<'_, str>) -> Option<usize> {
///     first.len().checked_sub(second.len())?;
///     Some(first.len())
/// }
///
/// let _: std::pin::Pin<Box<dyn Future<Output = Option<usize>>>> = longer("one", "two".into());
/// ```
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, function: TokenStream) -> TokenStream {
    let tokens = Vec::from_iter(function);
    let keyword = tokens.iter().position(|it| is_token(it, "async"));
    let parts = keyword.map(|at| (&tokens[..at], &tokens[at + 1..]));
    let Some((
        attributes,
        [
            function,
            name,
            parameters @ TokenTree::Group(_),
            output @ ..,
            TokenTree::Group(body),
        ],
    )) = parts
    else {
        return code(r#"compile_error!("expected an async fn without generic parameters");"#);
    };
    let output = match output {
        [] => code("()"),
        // The first two tokens are the arrow.
        _ => with_lifetime(&output[2..]),
    };
    // The first statement lets `return` and `?` in the body infer their types.
    let block = [
        code("if let Some(output) = None::<"),
        output.clone(),
        code("> { return output; }"),
        body.stream(),
    ];
    let takes_self = matches!(parameters, TokenTree::Group(list)
        if list.stream().into_iter().next().is_some_and(|it| is_token(&it, "self")));
    let future = [code("async move"), group(Delimiter::Brace, block)];
    let body = [code("Box::pin"), group(Delimiter::Parenthesis, future)];
    TokenStream::from_iter([
        code("#[inline(never)]"),
        attributes.iter().chain([function, name]).cloned().collect(),
        code("<'future>"),
        with_lifetime(std::slice::from_ref(parameters)),
        code("-> ::std::pin::Pin<Box<dyn Future<Output ="),
        output,
        code("> + 'future>>"),
        code(if takes_self {
            "where Self: 'future"
        } else {
            ""
        }),
        group(Delimiter::Brace, body),
    ])
}

/// Expands to the commit that is being built, as an `Option<&'static str>`.
///
/// It comes from the variable `MILLRACE_COMMIT`, from a source archive, or from git.
/// A new commit recompiles the calling crate, so call it from a program's `main.rs`.
/// A build script would instead recompile the package's library and tests, and all their dependents.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    code(&commit::expand(|commit| {
        format!("Option::<&str>::{commit:?}")
    }))
}

/// Expands to the text for `--version`: the calling package's version, and the [`commit!`] in
/// parentheses if it is known.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    code(&commit::expand(|commit| {
        let suffix = commit.map(|it| format!(" ({it})")).unwrap_or_default();
        format!(r#"concat!(env!("CARGO_PKG_VERSION"), {suffix:?})"#)
    }))
}

/// Replaces the elided lifetimes by `'future`, except in the arguments of closure types.
fn with_lifetime(tokens: &[TokenTree]) -> TokenStream {
    let replace = |(at, token): (usize, &TokenTree)| {
        let follows = |text| at > 0 && is_token(&tokens[at - 1], text);
        let precedes = |text| tokens.get(at + 1).is_some_and(|it| is_token(it, text));
        match token {
            TokenTree::Group(it) if !["Fn", "FnMut", "FnOnce", "fn"].into_iter().any(follows) => {
                group(
                    it.delimiter(),
                    [with_lifetime(&Vec::from_iter(it.stream()))],
                )
            }
            _ if is_token(token, "&") && !precedes("'") => code("&'future"),
            _ if is_token(token, "'") && precedes("_") => code("'future"),
            _ if is_token(token, "_") && follows("'") => TokenStream::new(),
            _ => token.clone().into(),
        }
    };
    tokens.iter().enumerate().map(replace).collect()
}

fn is_token(token: &TokenTree, text: &str) -> bool {
    !matches!(token, TokenTree::Group(_)) && token.to_string() == text
}

fn code(text: &str) -> TokenStream {
    text.parse().expect("the delimiters are balanced")
}

fn group(delimiter: Delimiter, parts: impl IntoIterator<Item = TokenStream>) -> TokenStream {
    TokenTree::from(Group::new(delimiter, parts.into_iter().collect())).into()
}
