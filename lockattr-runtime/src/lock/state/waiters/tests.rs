use super::*;

const NOW: Moment = Moment::from_nanos(1);

type Place = (Arc<Line>, u64, Arc<Notify>);

fn join(queue: &Waiters, names: &[&str], limit: usize) -> Result<Place, usize> {
    let keys = names.iter().map(|name| Arc::from(*name)).collect();
    queue.join(&keys, Kind::Alone, None, limit, NOW)
}

fn leave(queue: &Waiters, (line, number, _): Place) {
    assert_eq!(queue.leave(&line, number, NOW), None);
}

fn is_woken((_, _, wake): &Place) -> bool {
    std::pin::pin!(wake.notified()).enable()
}

#[test]
fn the_turn_goes_in_order_and_past_waiters_that_left() {
    let queue = Waiters::default();
    let join = || join(&queue, &["k"], 10).expect("there is room");
    let (first, second, third) = (join(), join(), join());
    assert!(is_woken(&first) && !is_woken(&second) && !is_woken(&third));
    leave(&queue, second);
    leave(&queue, first);
    assert!(is_woken(&third));
    leave(&queue, third);
    assert_eq!(queue.waiting(), 0);
    assert!(queue.lines().of_key.is_empty());
}

#[test]
fn a_hint_reaches_the_first_of_every_line_with_the_key() {
    let queue = Waiters::default();
    let join = |names: &[&str]| join(&queue, names, 10).expect("there is room");
    let (one, both, behind) = (join(&["a"]), join(&["a", "b"]), join(&["a"]));
    assert!(is_woken(&one) && is_woken(&both));
    queue.hint("a");
    assert!(is_woken(&one) && is_woken(&both) && !is_woken(&behind));
    queue.hint("b");
    assert!(!is_woken(&one) && is_woken(&both));
}

#[test]
fn a_waiter_that_does_not_ask_is_passed_over_until_it_does() {
    let queue = Waiters::default();
    let join = || join(&queue, &["k"], 10).expect("there is room");
    let (first, second, third) = (join(), join(), join());
    let has_to_ask = |(line, number, _): &Place, later| line.has_to_ask(*number, NOW + later);
    assert!(is_woken(&first) && !has_to_ask(&third, QUIET / 2));
    assert!(has_to_ask(&third, QUIET) && !has_to_ask(&second, QUIET), "one is enough");
    leave(&queue, third);
    assert!(is_woken(&second) && !is_woken(&first));
    leave(&queue, second);
    let newcomer = join();
    assert!(is_woken(&newcomer) && !is_woken(&first));
    first.0.asks(first.1, NOW);
    leave(&queue, newcomer);
    queue.hint("k");
    assert!(is_woken(&first));
}

#[test]
fn a_key_that_was_given_back_is_held_here_for_no_line() {
    let queue = Waiters::default();
    for kind in [Kind::Alone, Kind::Shared, Kind::OncePerWindow] {
        let (line, ..) = queue.join(&["k".into()].into(), kind, None, 10, NOW).expect("there is room");
        line.tell_held(Arc::default());
        assert!(line.is_held_here());
        queue.hint("k");
        assert!(!line.is_held_here(), "{kind:?}");
    }
}

#[test]
fn a_hint_wakes_few_of_thousands_that_also_want_other_keys() {
    let queue = Waiters::default();
    let names: Vec<_> = (0..100).map(|number| format!("a{number}")).collect();
    let waiters: Vec<_> =
        names.iter().map(|name| join(&queue, &[name, "b"], 1_000).expect("there is room")).collect();
    assert!(waiters.iter().all(is_woken));
    queue.hint("b");
    let woken = waiters.iter().map(is_woken).collect::<Vec<_>>();
    assert!(woken[..MOST_WOKEN].iter().all(|is| *is) && !woken[MOST_WOKEN..].contains(&true));
}

#[test]
fn a_lease_that_is_left_goes_to_a_head_that_can_take_it_over() {
    let queue = Waiters::default();
    let wish = Wish { ttl: Duration::from_secs(3), lock_delay: Duration::ZERO };
    let (key, owner) = (Arc::from("k"), Owner::random());
    let keys = [Arc::clone(&key)].into();
    let join = |takes| queue.join(&keys, Kind::Alone, takes, 10, NOW).expect("there is room");
    assert!(!queue.pass(&key, wish, owner));
    let (first, second, other) = (join(Some(wish)), join(Some(wish)), join(None));
    assert!(!queue.pass(&key, Wish { ttl: Duration::from_secs(4), ..wish }, owner));
    assert!(queue.pass(&key, wish, owner));
    assert_eq!(second.0.take_left(second.1), None);
    leave(&queue, first);
    assert_eq!(second.0.take_left(second.1), Some(owner));
    second.0.asks(second.1, NOW);
    assert!(!queue.pass(&key, wish, owner), "it would wait for the answer first");
    second.0.tell(Seen::Nothing, None);
    assert!(queue.pass(&key, wish, owner));
    assert_eq!(
        queue.leave(&second.0, second.1, NOW),
        Some(owner),
        "the next one takes no lease of another task"
    );
    assert!(!queue.pass(&key, wish, owner));
    let last = join(Some(wish));
    leave(&queue, other);
    assert!(queue.pass(&key, wish, owner));
    assert_eq!(queue.leave(&last.0, last.1, NOW), Some(owner), "nobody is there to take it");
}

#[test]
fn the_number_of_waiters_is_bounded() {
    let queue = Waiters::default();
    let first = join(&queue, &["a"], 1).expect("there is room");
    assert!(matches!(join(&queue, &["b"], 1), Err(1)));
    leave(&queue, first);
    assert!(join(&queue, &["b"], 1).is_ok());
}
