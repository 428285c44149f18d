//! Tests of the lease table.

use super::*;

#[test]
fn releasing_lists_only_leases_being_released_without_scanning_the_rest() {
    let leases = LeaseTable::default();
    let add = |key: &str| {
        let lease = Lease::new(key, Owner::random(), std::time::Duration::from_secs(1));
        let owner = lease.owner;
        leases.add([lease].into(), Locked::from_key(key), None, OfferLength::Short);
        owner
    };
    let owners: Vec<_> = (0..50_000).map(|_| add("k")).collect();
    add("j");
    leases.try_mark_releasing(add("l"));
    let key = Arc::from("k");
    // If each lookup scanned all leases, this would take minutes.
    for _ in 0..50_000 {
        assert!(leases.owners_releasing_key(&key).is_empty());
    }
    leases.try_mark_releasing(owners[7]);
    assert_eq!(leases.owners_releasing_key(&key), [owners[7]]);
    leases.remove_released_if_present(owners[7]);
    assert!(leases.owners_releasing_key(&key).is_empty() && leases.table().indexes().releasing.len() == 1);
}
