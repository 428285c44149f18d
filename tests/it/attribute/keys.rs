//! Keys rendered from templates, and invalid keys.

use std::fmt;
use std::sync::Arc;

use lockattr::{LockError, distributed_lock, key};

use crate::support::{is_held, run};

#[test]
fn placeholders_support_fields_positions_and_format_specs() {
    struct Inner {
        name: String,
        pair: (u8, u8),
        r#type: u8,
    }

    struct User {
        id: u64,
    }

    struct Request<'a> {
        user: &'a User,
    }

    struct Tenant {
        inner: Arc<Box<Inner>>,
    }

    impl fmt::Display for Tenant {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("acme")
        }
    }

    impl Tenant {
        #[distributed_lock(
            key = "{{keys}}:{self}:{self.inner.name}:{self.inner.pair.1:03}:{self.inner.type}:{request.user.id}:{0.user.id:x}"
        )]
        async fn go(&self, request: Request<'_>) -> Result<(), LockError> {
            assert!(is_held("{keys}:acme:n:002:7:40:28"));
            drop(request);
            Ok(())
        }
    }

    let inner = Inner { name: "n".into(), pair: (1, 2), r#type: 7 };
    let tenant = Tenant { inner: Arc::new(Box::new(inner)) };
    run(tenant.go(Request { user: &User { id: 40 } })).unwrap();
}

#[test]
fn values_are_rendered_with_display() {
    #[distributed_lock(key = "keys-display:{x}:{b}:{c}")]
    async fn go(x: f64, b: bool, c: char, want: &str) -> Result<(), LockError> {
        let _ = (x, b, c);
        assert!(is_held(want), "{want}");
        Ok(())
    }
    run(go(1.0, true, 'é', "keys-display:1:true:é")).unwrap();
    run(go(-0.0, false, '-', "keys-display:-0:false:-")).unwrap();
    run(go(f64::NAN, true, '/', "keys-display:NaN:true:%2F")).unwrap();
    run(go(1e21, true, '\n', "keys-display:1000000000000000000000:true:%0A")).unwrap();
}

#[test]
fn templates_may_be_raw_escaped_or_constant_literals() {
    #[distributed_lock(key = r#"keys-raw:"{id}"\d"#)]
    async fn raw(id: u8) -> Result<bool, LockError> {
        Ok(is_held("keys-raw:\"1\"\\d"))
    }
    #[distributed_lock(key = "keys-escape:\u{e9}:{id}:{id:03}")]
    async fn escaped(id: u8) -> Result<bool, LockError> {
        Ok(is_held("keys-escape:é:1:001"))
    }
    #[distributed_lock(key = "keys fixed")]
    async fn fixed() -> Result<bool, LockError> {
        Ok(is_held("keys fixed"))
    }
    assert!(run(raw(1)).unwrap() && run(escaped(1)).unwrap() && run(fixed()).unwrap());
}

#[test]
fn values_that_contain_a_separator_do_not_collide() {
    type Nested = Option<(&'static str, &'static str)>;
    #[distributed_lock(key = "keys-colon:{a}:{b}")]
    async fn colon(a: &str, b: &str, nested: Nested) -> Result<(), LockError> {
        if let Some((x, y)) = nested { Box::pin(colon(x, y, None)).await } else { Ok(()) }
    }
    #[distributed_lock(key = "keys-dash-{a}-{b}")]
    async fn dash(a: &str, b: &str, nested: Nested) -> Result<(), LockError> {
        if let Some((x, y)) = nested { Box::pin(dash(x, y, None)).await } else { Ok(()) }
    }
    #[distributed_lock(key = "keys {a} and {b}")]
    async fn words(a: &str, b: &str, nested: Nested) -> Result<(), LockError> {
        if let Some((x, y)) = nested { Box::pin(words(x, y, None)).await } else { Ok(()) }
    }
    run(colon("x:y", "z", Some(("x", "y:z")))).unwrap();
    run(dash("x-y", "z", Some(("x", "y-z")))).unwrap();
    run(words("x and y", "z", Some(("x", "y and z")))).unwrap();
    assert!(run(colon("x", "y", Some(("x", "y")))).unwrap_err().is_busy());
}

#[test]
fn the_key_macro_renders_the_same_key_as_the_attribute() {
    struct Holder<'a> {
        name: &'a str,
        pair: (u8, u8),
    }
    let holder = Holder { name: "a-b:c", pair: (1, 2) };
    #[distributed_lock(key = "keys-macro-{0.name}-{holder.pair.1:03}")]
    async fn go(holder: &Holder<'_>, want: &str) -> Result<bool, LockError> {
        let _ = holder;
        Ok(is_held(want))
    }
    let text = key!("keys-macro-{holder.name}-{holder.pair.1:03}");
    assert_eq!(text, "keys-macro-a%2Db%3Ac-002");
    assert!(run(go(&holder, &text)).unwrap());
    let r#type = 1;
    assert_eq!(key!("t:{type}",), "t:1");
    impl Holder<'_> {
        fn key(&self) -> String {
            key!("{self.name}")
        }
    }
    assert_eq!(holder.key(), "a-b%3Ac");
}

#[test]
fn an_invalid_key_is_rejected_before_any_store_request() {
    #[distributed_lock(key = key)]
    async fn go(key: &str) -> Result<(), LockError> {
        Ok(())
    }
    #[distributed_lock(key = "keys-long:{value}")]
    async fn long(value: &str) -> Result<(), LockError> {
        Ok(())
    }
    for key in ["", "a\nb", &"x".repeat(65_537)] {
        assert!(matches!(run(go(key)), Err(LockError::InvalidKey { .. })));
    }
    assert!(matches!(run(long(&"x".repeat(65_536))), Err(LockError::InvalidKey { .. })));
    run(long(&"x".repeat(65_000))).unwrap();
    run(long("")).unwrap();
}

#[test]
fn errors_show_the_template_and_give_the_key_on_request() {
    #[distributed_lock(key = "keys-secret:{token}")]
    async fn go(token: &str, again: bool) -> Result<(), LockError> {
        if again { Box::pin(go(token, false)).await } else { Ok(()) }
    }
    let error = run(go("swordfish", true)).unwrap_err();
    for text in [error.to_string(), format!("{error:?}")] {
        assert!(text.contains("keys-secret:{token}") && !text.contains("swordfish"), "{text}");
    }
    assert_eq!(error.key(), Some("keys-secret:swordfish"));
}

#[test]
fn values_are_formatted_once_before_arguments_are_moved() {
    use std::cell::Cell;
    struct Counted<'a>(&'a Cell<u32>);
    impl fmt::Display for Counted<'_> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.set(self.0.get() + 1);
            write!(f, "{}", self.0.get())
        }
    }
    #[distributed_lock(key = "keys-once:{counted}", on_busy = skip)]
    async fn go(counted: Counted<'_>) -> Result<(), LockError> {
        assert!(is_held("keys-once:1"));
        drop(counted);
        Ok(())
    }
    let count = Cell::new(0);
    run(go(Counted(&count))).unwrap();
    assert_eq!(count.get(), 1);
}

#[test]
fn a_panic_in_display_acquires_no_lock() {
    struct Bad;
    impl fmt::Display for Bad {
        fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
            panic!("no text")
        }
    }
    #[distributed_lock(keys = ["keys-bad", "keys-bad:{bad}"])]
    async fn go(bad: Bad) -> Result<(), LockError> {
        drop(bad);
        Ok(())
    }
    std::panic::catch_unwind(|| run(go(Bad))).unwrap_err();
    assert!(!is_held("keys-bad"));
}
