//! Keys that are expressions, and lists of keys.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use lockattr::{LockError, distributed_lock, key};

use crate::support::{is_held, run};

#[test]
fn key_expressions_are_borrowed_and_not_escaped() {
    const NAME: &str = "keys-const";
    struct Order {
        id: String,
    }
    fn made(id: u8) -> String {
        format!("keys-made:{id}")
    }

    #[distributed_lock(key = NAME)]
    async fn constant() -> Result<bool, LockError> {
        Ok(is_held("keys-const"))
    }

    #[distributed_lock(key = made(id))]
    async fn call(id: u8) -> Result<bool, LockError> {
        Ok(is_held("keys-made:1"))
    }

    #[distributed_lock(key = format!("keys/{id}-{}", opt.map_or_else(|| "none".to_owned(), |v| v.to_string())))]
    async fn format(id: u8, opt: Option<u8>) -> Result<bool, LockError> {
        Ok(is_held("keys/1-none") && opt.is_none())
    }

    #[distributed_lock(key = { let next = id + 1; format!("keys-block:{next}") })]
    async fn block(id: u8) -> Result<bool, LockError> {
        Ok(is_held("keys-block:2"))
    }

    #[distributed_lock(key = concat!("keys", "-", "concat"))]
    async fn concat() -> Result<bool, LockError> {
        Ok(is_held("keys-concat"))
    }

    #[distributed_lock(key = name)]
    async fn owned(name: String) -> Result<String, LockError> {
        Ok(name)
    }

    #[distributed_lock(key = order.id)]
    async fn field(order: Order) -> Result<Order, LockError> {
        Ok(order)
    }

    #[distributed_lock(key = name)]
    async fn cow(name: Cow<'_, str>) -> Result<String, LockError> {
        Ok(name.into_owned())
    }

    #[distributed_lock(key = if plain { "keys-plain" } else { &shared })]
    async fn arc(plain: bool, shared: Arc<str>) -> Result<Arc<str>, LockError> {
        Ok(shared)
    }

    assert!(run(constant()).unwrap() && run(call(1)).unwrap() && run(format(1, None)).unwrap());
    assert!(run(block(1)).unwrap() && run(concat()).unwrap());
    assert_eq!(run(owned("keys-owned".into())).unwrap(), "keys-owned");
    assert_eq!(run(field(Order { id: "keys-field".into() })).unwrap().id, "keys-field");
    assert_eq!(run(cow("keys-cow".into())).unwrap(), "keys-cow");
    assert_eq!(&*run(arc(false, "keys-arc".into())).unwrap(), "keys-arc");
}

#[test]
fn a_value_inserted_by_format_may_look_like_a_placeholder() {
    #[distributed_lock(key = format!("{route}#{id}"))]
    async fn touch(route: &str, id: u8) -> Result<u8, LockError> {
        Ok(id)
    }
    assert_eq!(run(touch("/users/{id}", 7)).unwrap(), 7);
}

#[test]
fn a_key_expression_with_an_unexpanded_placeholder_is_rejected() {
    const TEMPLATE: &str = "account:{id}";
    const OWN: &str = "tenant:{self.0}";
    const RAW: &str = "kind:{type}";

    #[distributed_lock(key = TEMPLATE)]
    async fn constant(id: u8) -> Result<u8, LockError> {
        Ok(id)
    }

    #[distributed_lock(keys = list)]
    async fn list(list: &[&str], id: u8) -> Result<u8, LockError> {
        Ok(id)
    }

    #[distributed_lock(key = TEMPLATE)]
    async fn no_argument(other: u8) -> Result<u8, LockError> {
        Ok(other)
    }

    struct Tenant(u8);
    impl Tenant {
        #[distributed_lock(key = OWN)]
        async fn of_self(&self) -> Result<u8, LockError> {
            Ok(self.0)
        }
    }

    #[distributed_lock(key = RAW)]
    async fn raw(r#type: u8) -> Result<u8, LockError> {
        Ok(r#type)
    }

    assert!(matches!(run(constant(1)), Err(LockError::InvalidKey { .. })));
    assert!(matches!(run(Tenant(1).of_self()), Err(LockError::InvalidKey { .. })));
    assert!(matches!(run(raw(1)), Err(LockError::InvalidKey { .. })));
    assert!(matches!(run(list(&["a", "b:{id.x:03}"], 1)), Err(LockError::InvalidKey { .. })));
    assert_eq!(run(no_argument(1)).unwrap(), 1);
}

#[test]
fn several_keys_are_acquired_and_released_together() {
    #[distributed_lock(keys = ["keys-acc:{from}", "keys-acc:{to}"], wait = 5)]
    async fn transfer(from: u32, to: u32) -> Result<(), LockError> {
        assert!(is_held(&format!("keys-acc:{from}")) && is_held(&format!("keys-acc:{to}")));
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        Ok(())
    }
    run(async {
        let (a, b) = tokio::join!(transfer(1, 2), transfer(2, 1));
        a.and(b).unwrap();
        transfer(3, 3).await.unwrap();
        assert!(!is_held("keys-acc:1") && !is_held("keys-acc:2") && !is_held("keys-acc:3"));
    });
}

#[test]
fn keys_accepts_arrays_slices_sets_and_iterators() {
    struct Batch {
        ids: Vec<String>,
    }
    impl Batch {
        #[distributed_lock(keys = self.ids)]
        async fn field(&self) -> Result<bool, LockError> {
            Ok(is_held("keys-list:a") && is_held("keys-list:b"))
        }
    }

    #[distributed_lock(keys = [name, "keys-list:{name}", order.1, format!("keys-list:{}", order.0)])]
    async fn mixed(name: String, order: (u8, String)) -> Result<bool, LockError> {
        Ok(is_held(&name) && is_held("keys-list:n") && is_held(&order.1) && is_held("keys-list:1"))
    }

    #[distributed_lock(keys = ids)]
    async fn slice(ids: &[&str]) -> Result<bool, LockError> {
        Ok(ids.iter().all(|id| is_held(id)))
    }

    #[distributed_lock(keys = ids)]
    async fn array(ids: [String; 2]) -> Result<[String; 2], LockError> {
        Ok(ids)
    }

    #[distributed_lock(keys = ids)]
    async fn sets(ids: HashSet<String>, more: &BTreeSet<&'static str>) -> Result<usize, LockError> {
        Ok(ids.len() + more.len())
    }

    #[distributed_lock(keys = ids.iter().map(|id| key!("keys-list:{id}")))]
    async fn iterator(ids: Vec<u32>) -> Result<Vec<u32>, LockError> {
        assert!(ids.iter().all(|id| is_held(&format!("keys-list:{id}"))));
        Ok(ids)
    }

    assert!(run(Batch { ids: vec!["keys-list:b".into(), "keys-list:a".into()] }.field()).unwrap());
    assert!(run(mixed("n".into(), (1, "keys-order".into()))).unwrap());
    assert!(run(slice(&["keys-list:x", "keys-list:y", "keys-list:x"])).unwrap());
    assert_eq!(run(array(["k1".into(), "k2".into()])).unwrap().len(), 2);
    assert_eq!(run(sets(["k1".into()].into(), &["k"].into())).unwrap(), 2);
    assert_eq!(run(iterator(vec![3, 1, 3])).unwrap().len(), 3);

    assert!(matches!(run(slice(&[])), Err(LockError::InvalidKey { .. })));
    let many: Vec<_> = (0..65).collect();
    assert!(run(iterator(many)).is_err());
}
