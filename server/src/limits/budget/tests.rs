use super::*;

/// Returns a budget with this limit for each kind, and at least so much memory for waiting calls.
pub(super) fn with_waiting_bytes(limit: Limit, bytes: usize) -> Arc<Budget> {
    let limits = [limit; KINDS.len()];
    let mut pools = (bytes..).map(|bytes| Pool { bytes, optional_bytes_max: 0 });
    Budget::with_pool(limits, pools.find(|pool| pool.waiting_bytes_max(&limits) >= bytes).expect("a size"))
}

/// A budget with the same small limits for every kind.
fn small() -> Arc<Budget> {
    Budget::new([Limit { all: 10, one: 6, sure: 2 }; KINDS.len()])
}

#[test]
fn a_connection_has_its_bound_and_the_member_its_own() {
    let budget = small();
    let hog = budget.connection();
    let other = budget.connection();
    let quiet = budget.connection();
    let shares = [hog, other, quiet].map(|share| share.expect("room for three"));
    let permits = shares.each_ref().map(|share| share.permit(Kind::Requests).expect("a permit"));
    let [hog, other, quiet] = &permits;
    assert!(hog.take(Kind::Watches, 6) && !hog.take(Kind::Watches, 1), "its own bound");
    assert!(other.take(Kind::Watches, 4) && !other.take(Kind::Watches, 1), "the one of all");
    assert!(quiet.take(Kind::Watches, 2) && !quiet.take(Kind::Watches, 1), "what is sure");
    assert!(quiet.take(Kind::Watches, 0), "nothing is always there");

    hog.give(Kind::Watches, 3);
    assert!(other.take(Kind::Watches, 1), "9 of 10 were left");
    assert_eq!(budget.usage(Kind::Watches).used, 10);
    drop((permits, shares));
    for kind in KINDS {
        assert_eq!(budget.usage(kind), Usage { used: 0, max: 10, refused: 0 }, "{kind:?}");
    }
}

#[test]
fn places_and_connections_are_counted_and_refused() {
    let budget = small();
    let share = budget.connection().expect("a share");
    let permits: Vec<_> = (0..8).map(|_| share.permit(Kind::WatchStreams)).collect();
    assert_eq!(permits.iter().flatten().count(), 6);
    assert_eq!(share.open_calls(), 6);
    assert_eq!(budget.usage(Kind::WatchStreams), Usage { used: 6, max: 10, refused: 2 });

    let more: Vec<_> = (0..12).map(|_| budget.connection()).collect();
    assert_eq!(more.iter().flatten().count(), 9);
    drop((permits, more));
    assert_eq!(share.open_calls(), 0);
    drop(share);
    assert_eq!(budget.usage(Kind::Connections), Usage { used: 0, max: 10, refused: 3 });
}

#[test]
fn loans_of_one_place_are_given_back_one_by_one() {
    let budget = small();
    let permit = budget.in_process().permit(Kind::OtherStreams).expect("a permit");
    let used = || budget.usage(Kind::AnswerBytes).used;
    let more_than_all = permit.borrow_anyway(12);
    let mut chunk = permit.borrow_anyway(8);
    chunk.shrink(3);
    chunk.shrink(5);
    assert_eq!(used(), 15);

    drop(more_than_all);
    assert_eq!(used(), 3);
    drop(chunk);
    assert_eq!(used(), 0);
}

#[test]
fn a_part_of_a_place_gives_back_what_it_took() {
    let budget = small();
    let share = budget.connection().expect("a share");
    let permit = share.permit(Kind::OtherStreams).expect("a permit");
    assert!(permit.take(Kind::AnswerBytes, 1));
    let part = permit.part();
    assert_eq!((part.kind(), share.open_calls()), (Kind::OtherStreams, 1), "it is no other stream");
    assert!(part.take(Kind::AnswerBytes, 5) && !part.take(Kind::AnswerBytes, 1), "the same bound");
    drop(part);
    assert_eq!(budget.usage(Kind::AnswerBytes).used, 1);
    assert_eq!(budget.usage(Kind::OtherStreams).used, 1);
}

#[test]
fn callers_in_this_process_are_bounded_in_total_only() {
    let budget = small();
    let permit = budget.in_process().permit(Kind::Requests).expect("a permit");
    assert!(permit.take(Kind::Watches, 10) && !permit.take(Kind::Watches, 1));
    assert_eq!(budget.usage(Kind::Connections).used, 0);
}

#[tokio::test]
async fn calls_wait_until_the_pool_is_exhausted_and_locks_do_not() {
    use futures_util::FutureExt;
    let budget = with_waiting_bytes(Limit { all: 1, one: 1, sure: 0 }, 100 * WAITING_CALL_BYTES);
    let share = budget.connection().expect("a share");
    let call = |is_open_ended| Box::pin(share.admit(CallClass { kind: Kind::Requests, is_open_ended }, || 0));

    let running = call(false).now_or_never();
    let room = budget.waiting_bytes_max() / WAITING_CALL_BYTES;
    assert!(room > 90, "the connection leaves room for only {room} calls");
    let mut waiting: Vec<_> = (0..room).map(|_| call(false)).collect();
    assert!(waiting.iter_mut().all(|call| call.now_or_never().is_none()));
    assert!(matches!(call(false).now_or_never(), Some(Err(_))));
    assert_eq!(budget.refusals.total(Exceeded::WaitingBytes), 1);

    let lock = call(true).now_or_never();
    assert!(matches!((&lock, call(true).now_or_never()), (Some(Ok(_)), Some(Err(_)))));

    drop(running);
    assert!(waiting.into_iter().all(|call| matches!(call.now_or_never(), Some(Ok(_)))));
    assert_eq!(budget.waiting_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_waits_for_short_streams_but_not_for_endless_ones() {
    let budget = Budget::new([Limit { all: 1, one: 1, sure: 0 }; KINDS.len()]);
    let share = budget.connection().expect("a share");
    let admit = || share.admit(Kind::OtherStreams.into(), || 0);

    let renew_once = |_| async {
        let _permit = admit().await.expect("admitted");
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    };
    futures_util::future::join_all((0..8).map(renew_once)).await;

    let _endless = admit().await.expect("admitted");
    assert!(admit().await.is_err());
    assert_eq!(budget.usage(Kind::OtherStreams).refused, 1);
}
