//! Property tests: no input makes the attribute panic, and the function is emitted whatever the arguments are.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use proptest::sample::{Index, select};

/// Valid arguments, which the tests mutate.
const ARGUMENTS: &[&str] = &[
    r#"key = "account:{id}:{0.name:03}", expires = "500ms", wait = "forever", renew"#,
    r#"keys = ["a:{id}", id.name, format!("{id}")], on_busy = value(Ok(id)), on_lost = continue"#,
    "keys = ids.iter().map(|id| id + 1), on_busy = skip, on_error = panic, release = detached",
    r#"key = "a", held = held, on_error = map(|e| id + e), once_per = "15m", mode = read, reentrant"#,
    "key = { let a = 1; a }, held = lease, locker = self.locks, crate = a::b, renew = false",
    r#"key = concat!("a", "b"), min_hold = 1, max_hold = ttl() * 2, on_error = return"#,
    r#"key = "a", once_per = "@daily", time_zone = "UTC", rerun_failed, catch_up, on_busy = skip_done"#,
];

/// Valid functions, which the tests mutate.
const ITEMS: &[&str] = &[
    "pub(crate) async fn go(id: u8, mut n: Vec<u8>, _: u8) -> Result<u8, E> { n.push(id); Ok(id) }",
    "#[a] async unsafe fn go<'a, T: A + 'a>(&'a mut self, (a, mut b): (T, u8), #[cfg(x)] c: u8) -> Result<impl A + use<'a>, E> where T: B { #![allow(x)] Ok(c) }",
    "async extern \"C\" fn go(self: Box<Self>, P { id, x: [y, ..], .. }: P, n @ _: u8) -> ! { loop {} }",
    "fn go<'a>(&'a self, id: u8) -> ::std::pin::Pin<Box<dyn Future<Output = Result<u8, E>> + Send + 'a>> where Self: 'a { Box::pin(async move { let s = self; let id = id; let mut n = n; { Ok(id) } }) }",
    "async fn go() {}",
    "fn go(&mut self, mut id: u8) -> Result<impl A, E> { id += 1; Ok(id) }",
    "impl A { async fn go(&self); }",
];

/// Tokens that may be inserted anywhere.
const TOKEN_SAMPLES: &[&str] = &[
    "key", "keys", "expires", "wait", "renew", "on_busy", "crate", "held", "value", "skip", "id", "self",
    "Self", "_", "r#type", "=", "==", ",", ";", ":", "::", "->", ".", "..", "&", "*", "!", "#", "<", ">",
    "-", "|", "?", "'a", "5", "0x1F", "1.5", "1_0u64", "5ms", "99999999999999999999", "true", "'c'",
    "b\"x\"", "\"\"", "\"a:{id}\"", "\"{\"", "\"}}{a}{b}%{c:?}\"", "\"{0.1.x:é^+#08.3e}\"", "\"{ r#x!s }\"",
    "r#\"{self.gen}\"#", "\"18446744073709551615d\"", "fn", "async", "unsafe", "impl", "dyn", "mut", "ref",
    "move", "let", "return", "continue", "where", "for", "use", "pub", "struct", "Box :: pin",
    "Pin<Box<dyn Future<Output = ()>>>", "{ }", "( )", "[ ]", "{ let id = id ; }", "Box::pin(x)", "#[a]",
    "#![a]",
];

fn tokens(source: &str) -> TokenStream {
    source.parse().unwrap_or_else(|error| panic!("{source}: {error}"))
}

/// One mutation of a token stream, at any depth.
#[derive(Clone, Debug)]
enum Mutation {
    Remove(Index),
    Repeat(Index),
    Insert(Index, &'static str),
    /// Puts tokens into a group; one without a delimiter is like those of `macro_rules`.
    Wrap(Index, Index, Delimiter),
    Inside(Index, Box<Mutation>),
}

fn mutations() -> impl Strategy<Value = Mutation> {
    let delimiter = select(&[Delimiter::None, Delimiter::None, Delimiter::Brace, Delimiter::Parenthesis][..]);
    let change = prop_oneof![
        any::<Index>().prop_map(Mutation::Remove),
        any::<Index>().prop_map(Mutation::Repeat),
        (any::<Index>(), select(TOKEN_SAMPLES)).prop_map(|(at, word)| Mutation::Insert(at, word)),
        (any::<Index>(), any::<Index>(), delimiter)
            .prop_map(|(from, to, delimiter)| Mutation::Wrap(from, to, delimiter)),
    ];
    change.prop_recursive(3, 8, 1, |inner| {
        (any::<Index>(), inner).prop_map(|(at, change)| Mutation::Inside(at, Box::new(change)))
    })
}

fn apply_mutation(stream: TokenStream, change: &Mutation) -> TokenStream {
    let mut trees: Vec<TokenTree> = stream.into_iter().collect();
    let length = trees.len();
    if length == 0 {
        return trees.into_iter().collect();
    }

    match change {
        Mutation::Remove(at) => {
            trees.remove(at.index(length));
        }
        Mutation::Repeat(at) => {
            let tree = trees[at.index(length)].clone();
            trees.insert(at.index(length), tree);
        }
        Mutation::Insert(at, word) => {
            trees.splice(at.index(length)..at.index(length), tokens(word));
        }
        Mutation::Wrap(from, to, delimiter) => {
            let (a, b) = (from.index(length), to.index(length));
            let inside: TokenStream = trees[a.min(b)..=a.max(b)].iter().cloned().collect();
            trees.splice(a.min(b)..=a.max(b), [TokenTree::Group(Group::new(*delimiter, inside))]);
        }
        Mutation::Inside(at, inner) => {
            let groups = trees.iter_mut().filter_map(|tree| match tree {
                TokenTree::Group(group) => Some(group),
                _ => None,
            });
            let mut groups: Vec<_> = groups.collect();
            let count = groups.len();
            if count > 0 {
                let group = &mut *groups[at.index(count)];
                *group = Group::new(group.delimiter(), apply_mutation(group.stream(), inner));
            }
        }
    }

    trees.into_iter().collect()
}

fn mutated_tokens(sources: &'static [&'static str]) -> impl Strategy<Value = TokenStream> {
    let mutated = (select(sources), vec(mutations(), 0..6));
    let mutated = mutated.prop_map(|(source, changes)| changes.iter().fold(tokens(source), apply_mutation));
    let noise = vec(select(TOKEN_SAMPLES), 0..12).prop_map(|words| tokens(&words.join(" ")));
    prop_oneof![4 => mutated, 1 => noise]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_attribute_never_panics(arguments in mutated_tokens(ARGUMENTS), item in mutated_tokens(ITEMS)) {
        super::expand_attribute(arguments, item);
    }

    #[test]
    fn the_function_is_emitted_despite_invalid_arguments(arguments in mutated_tokens(ARGUMENTS), item in select(ITEMS)) {
        let output = super::expand_attribute(arguments, tokens(item));
        let file = syn::parse2::<syn::File>(output.clone());
        let file = file.unwrap_or_else(|error| panic!("{error} in {output}"));
        let kept = file.items.iter().any(|item| matches!(item, syn::Item::Fn(_) | syn::Item::Impl(_)))
            || output.to_string().contains("fn go");
        assert!(kept, "{output}");
    }

    #[test]
    fn the_key_macro_never_panics(template in mutated_tokens(ARGUMENTS), is_literal in any::<bool>(), literal in Just("\"a:{id}\"")) {
        let path = tokens("lockattr::__private;");
        let template = if is_literal { tokens(literal) } else { template };
        crate::key_macro::key(path.into_iter().chain(template).collect());
    }

    #[test]
    fn parsing_a_template_never_panics(template in "[a-c{}:.0-9%é\\[\\]?$*#<>^ \n]{0,24}") {
        crate::key::Template::parse_and_collect_errors(&template, crate::key::Purpose::Key);
    }
}

#[test]
fn the_same_input_gives_the_same_output() {
    for arguments in ARGUMENTS {
        for item in ITEMS {
            let once = super::expand_attribute(tokens(arguments), tokens(item)).to_string();
            assert_eq!(once, super::expand_attribute(tokens(arguments), tokens(item)).to_string());
        }
    }
}
