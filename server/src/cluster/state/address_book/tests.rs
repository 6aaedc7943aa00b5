use bramble_core::members::Peer;

use super::hints::{HINT_TTL, HINTS_MAX};
use super::*;

const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
const ORIGINAL: Process = Process { instance: 20, start: 5 << 32 };
const RESTARTED: Process = Process { instance: 20, start: 6 << 32 };

fn urls(host: &str) -> Vec<String> {
    vec![format!("http://{host}:2380")]
}

/// Members 1 to 3 at a, `second` and c.
fn members(second: &str) -> Members {
    let peer = |host| Peer { instance: 20, start: ORIGINAL.start, peer_urls: urls(host), ..Peer::default() };
    Members {
        voters: vec![[1, 2, 3].into()],
        peers: [(1, peer("a")), (2, peer(second)), (3, peer("c"))].into(),
    }
}

/// Returns the book of member 1 after member 2 has answered at b.
fn book(now: Instant) -> AddressBook {
    let mut book = AddressBook::new(1, UNREACHABLE_AFTER);
    book.update(members("b"), now);
    answers(&mut book, "b", ORIGINAL, now);
    book
}

fn answers(book: &mut AddressBook, host: &str, process: Process, now: Instant) {
    let probe =
        ProbeResult { urls: urls(host), process: Some(process), asked_at: now, round_trip: Duration::ZERO };
    book.record_response(2, probe, now);
}

fn row(id: u64, process: Process, host: &str) -> pb::PeerRow {
    let Process { instance, start } = process;
    pb::PeerRow { id, instance, start, peer_urls: urls(host), ..pb::PeerRow::default() }
}

#[test]
fn a_route_moves_only_if_the_member_is_unreachable_has_current_data_and_is_no_clone() {
    let older = Process { start: 4 << 32, ..ORIGINAL };
    let wiped = Process { instance: 21, ..RESTARTED };
    for (case, silent_for, process, third_reaches, expected) in [
        ("it has moved", UNREACHABLE_AFTER, RESTARTED, None, "x"),
        ("its address changed while it ran", UNREACHABLE_AFTER, ORIGINAL, Some(ORIGINAL), "x"),
        ("the original may still answer", UNREACHABLE_AFTER / 2, RESTARTED, None, "b"),
        ("another member reaches the original", UNREACHABLE_AFTER, RESTARTED, Some(ORIGINAL), "b"),
        ("an old copy", UNREACHABLE_AFTER, older, None, "b"),
        ("other data", UNREACHABLE_AFTER, wiped, None, "b"),
    ] {
        let started = Instant::now();
        let mut book = book(started);
        let now = started + silent_for;
        book.start_round(started);
        book.update(members("b"), now);

        let reached = third_reaches.map(|process| row(2, process, "b")).into_iter().collect();
        let reach = vec![pb::Reach { member: 3, reached, ..pb::Reach::default() }];
        book.record_reports(
            &pb::Hello { sender: Some(row(3, ORIGINAL, "c")), reach, ..pb::Hello::default() },
            now,
        );
        answers(&mut book, "x", process, now);
        assert_eq!(book.address(2).urls, urls(expected), "{case}");
    }
}

#[test]
fn a_working_route_stays_until_the_updated_urls_answer() {
    let now = Instant::now();
    let mut book = book(now);
    book.update(members("new"), now);
    answers(&mut book, "b", ORIGINAL, now);
    assert_eq!(book.address(2).urls, urls("b"));
    assert_eq!(book.alternatives(now), [Address { id: 2, urls: urls("new"), pin: None }]);
    answers(&mut book, "new", RESTARTED, now);
    assert_eq!((book.address(2).urls, book.alternatives(now)), (urls("new"), vec![]));
}

#[test]
fn a_clone_is_detected_only_once_both_processes_are_known_to_run() {
    let now = Instant::now();
    let clone = row(2, RESTARTED, "x");
    let mut book = book(now);
    let later = now + UNREACHABLE_AFTER / 2;
    assert_eq!(book.original_of(&clone, now), None, "it may have restarted");
    assert_eq!(book.original_of(&clone, later), None, "the other process has not answered since");
    answers(&mut book, "b", ORIGINAL, later);
    assert_eq!(book.original_of(&row(2, ORIGINAL, "b"), later), None, "the original");
    assert_eq!(book.original_of(&clone, later), Some(urls("b")));
}

#[test]
fn a_tls_cluster_accepts_plaintext_hints_only_from_members() {
    let now = Instant::now();
    let mut secured = members("b");
    secured.peers.values_mut().for_each(|peer| peer.peer_urls[0].insert(4, 's'));
    let mut book = AddressBook::new(1, UNREACHABLE_AFTER);
    book.update(secured, now);
    book.start_round(now);
    book.hint(&urls("anybody"), now);
    book.record_reports(&pb::Hello { sender: Some(row(2, ORIGINAL, "b")), ..pb::Hello::default() }, now);
    assert_eq!(
        book.alternatives(now + UNREACHABLE_AFTER),
        [Address { urls: urls("b"), ..Address::default() }]
    );
}

#[test]
fn hints_are_bounded_and_tried_only_while_a_member_is_unreachable() {
    let now = Instant::now();
    let mut book = book(now);
    (0..100).for_each(|number| book.hint(&urls(&format!("h{number}")), now));
    book.start_round(now);
    assert_eq!(book.alternatives(now), []);
    assert_eq!(book.alternatives(now + UNREACHABLE_AFTER).len(), HINTS_MAX);
    book.update(members("b"), now + HINT_TTL);
    assert_eq!(book.alternatives(now + HINT_TTL), []);
}

fn report(member: u64, reached: &[u64], unreached: &[u64]) -> pb::Reach {
    let reached = reached.iter().map(|id| pb::PeerRow { id: *id, ..pb::PeerRow::default() }).collect();
    pb::Reach { member, reached, unreached: unreached.to_vec(), age_ms: 0 }
}

fn hello_of_second(reach: Vec<pb::Reach>) -> pb::Hello {
    pb::Hello { sender: Some(row(2, ORIGINAL, "b")), reach, ..pb::Hello::default() }
}

#[test]
fn leadership_moves_only_for_a_member_that_was_heard_after_it_was_lost() {
    let lost_at = Instant::now();
    let now = lost_at + UNREACHABLE_AFTER / 2;
    for (heard_ms_ago, expected) in [(1500, false), (500, true)] {
        let mut book = book(now);
        let relayed = pb::Reach { age_ms: heard_ms_ago, ..report(3, &[1, 2], &[]) };
        book.record_reports(&hello_of_second(vec![report(2, &[1, 3], &[]), relayed]), now);

        let must_serve = book.connectivity_since(lost_at, now).must_serve(&[[1, 2, 3].into()]);
        assert_eq!(must_serve.contains(&3), expected, "heard {heard_ms_ago} ms ago");
    }
}

#[test]
fn a_complaint_counts_only_while_its_member_repeats_it() {
    let started = Instant::now();
    let now = started + UNREACHABLE_AFTER / 2;
    let mut book = book(started);
    let complaint = hello_of_second(vec![report(2, &[3], &[1])]);
    book.record_reports(&complaint, started);

    // This is the response to a request that has passed a hello on a busy link.
    let probe = ProbeResult { urls: urls("b"), process: None, asked_at: now, round_trip: Duration::ZERO };
    book.record_response(2, probe, now);
    assert!(book.connectivity_since(started, now).is_linked(1, 2));

    book.record_reports(&complaint, now);
    assert!(!book.connectivity_since(started, now).is_linked(1, 2));
}

#[test]
fn a_new_process_has_one_timeout_before_it_counts_as_unreachable() {
    let stopped_at = Instant::now();
    let mut book = book(stopped_at);
    assert_eq!(book.record_sender(&row(2, ORIGINAL, "b"), stopped_at), HelloSender::First);
    answers(&mut book, "b", ORIGINAL, stopped_at);
    book.start_round(stopped_at);
    book.record_failure(2, "refused".to_owned(), stopped_at, stopped_at);
    let failed_for_s = |book: &AddressBook, now| book.links(now)[0].failure.as_ref().map(|it| it.for_s);

    let started_at = stopped_at + UNREACHABLE_AFTER * 5;
    book.update(members("b"), started_at);
    assert_eq!(failed_for_s(&book, started_at), Some(10.0));

    assert_eq!(book.record_sender(&row(2, RESTARTED, "b"), started_at), HelloSender::Restarted);
    book.record_failure(2, "still starting".to_owned(), started_at, started_at);
    assert_eq!((failed_for_s(&book, started_at), book.known_failure(2, started_at)), (None, None));

    // A clone does not prolong that time.
    let meanwhile = started_at + UNREACHABLE_AFTER / 2;
    book.record_reports(&hello_of_second(vec![report(2, &[1, 3], &[])]), meanwhile);
    book.record_sender(&row(2, ORIGINAL, "b"), meanwhile);
    assert_eq!(failed_for_s(&book, started_at + UNREACHABLE_AFTER), Some(2.0));
}
