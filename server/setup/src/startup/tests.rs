use bramble_core::data_dir::Ids;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::{Incarnation, RosterMember};

use super::PeerPhase::{Running, Serving, Starting, Waiting};
use super::new_card::card_plan::{CardPlan, Course};
use super::*;

const OLD: Incarnation = Incarnation { id: 1, replaces: 0 };
const UNSTARTED: Incarnation = Incarnation { id: 0, replaces: !1 };
const RESTORED: Incarnation = Incarnation { id: 2, replaces: !1 };
const RECOVERED: Incarnation = Incarnation { id: 3, replaces: 1 };
const UNRELATED: Incarnation = Incarnation { id: 5, replaces: 0 };

/// The old cluster has three voters, and each other one has one.
const PEER_URL: &str = "peer";

fn peer(incarnation: Incarnation, phase: PeerPhase) -> PeerAnswer {
    PeerAnswer {
        incarnation,
        phase,
        voters: if incarnation == OLD { 3 } else { 1 },
        ..PeerAnswer::at(&[PEER_URL.to_owned()])
    }
}

fn with_store(incarnation: Incarnation) -> Situation {
    let member = DirectoryState::Member(Ids { cluster: 1, member: 1, instance: 1 });
    let state = if incarnation == UNSTARTED { DirectoryState::Restored } else { member };
    let mut situation = Situation { state, incarnation, backup: Some(7), ..Situation::default() };
    situation.former.others = vec![vec![PEER_URL.to_owned()]];
    situation
}

#[track_caller]
fn assert_verdict(situation: &Situation, expected: &str) {
    let verdict = format!("{:?}", decide(situation));
    assert!(verdict.starts_with(expected), "{verdict} instead of {expected}: {situation:#?}");
}

#[test]
fn a_new_card_keeps_its_data_if_its_cofounders_serve_the_same_backup() {
    let urls = |name: &str| vec![format!("http://{name}:2380")];
    let mut card = Situation { own_urls: urls("a"), ..with_store(UNSTARTED) };
    card.former.incarnation = OLD;
    card.former.roster.add(["a", "b"].map(|name| RosterMember::new(name, &urls(name), &[])));

    for (backup, is_cofounder, expected) in [(7, true, "Serve"), (8, true, "Join(0)"), (7, false, "Join(0)")]
    {
        card.peers = vec![PeerAnswer {
            incarnation: RESTORED,
            phase: Serving,
            listing: Listed::Awaited,
            backup: Some(backup),
            is_cofounder,
            ..PeerAnswer::at(&urls("b"))
        }];
        assert_verdict(&card, expected);
    }
}

#[test]
fn a_card_waits_for_a_machine_that_cannot_be_asked_unless_the_operator_has_overruled_it() {
    let urls = |name: &str| vec![format!("http://{name}:2380")];
    let old = |phase| vec![PeerAnswer { incarnation: OLD, phase, voters: 3, ..PeerAnswer::at(&urls("c")) }];

    for (course, peers, expected, yields) in [
        (Course::Founds, vec![], "Wait(\"this board's former peers run at b ", false),
        (Course::Founds, old(Running), "Wait", true),
        (Course::Founds, old(Serving), "Join(0)", false),
        (Course::Overrules, vec![], "Serve", false),
        (Course::Overrules, old(Running), "Serve", false),
        (Course::Overrules, old(Serving), "Join(0)", false),
        (Course::Copy { of: String::new() }, vec![], "Serve", false),
        (Course::Separate, vec![], "Serve", false),
    ] {
        let mut card = Situation {
            plan: Some(CardPlan { course, own: None, example: None }),
            own_urls: urls("new"),
            unasked: vec![urls("b")],
            peers,
            ..with_store(UNSTARTED)
        };
        card.former.incarnation = OLD;
        card.former.roster.add(["a", "b", "c"].map(|name| RosterMember::new(name, &urls(name), &[])));

        assert_verdict(&card, expected);
        assert_eq!(decision(&card).record.is_some(), yields, "{card:#?}");

        card.lacks_authorities = true;
        assert_verdict(&card, expected);
        assert_eq!(decision(&card).record.is_some(), expected.starts_with("Wait"), "{card:#?}");
    }
}

#[test]
fn a_restored_store_knows_its_rival_at_every_moment_of_its_first_start() {
    let own_urls = vec!["http://own:2380".to_owned()];
    let with_own_address = |incarnation, phase| {
        let mut peer = peer(incarnation, phase);
        peer.details.store_addresses.clone_from(&own_urls);
        peer
    };
    let unopened = with_store(UNSTARTED);
    let without_recorded_incarnation = Situation { incarnation: UNSTARTED, ..with_store(RESTORED) };

    for store in [unopened, without_recorded_incarnation.clone(), with_store(RESTORED)] {
        for (peers, expected, yields) in [
            (vec![with_own_address(OLD, Serving)], "Wait", true),
            (vec![with_own_address(OLD, Starting), with_own_address(OLD, Running)], "Wait", false),
            (vec![with_own_address(OLD, Waiting), with_own_address(OLD, Running)], "Serve", false),
            (vec![], "Serve", false),
        ] {
            let situation = Situation { own_urls: own_urls.clone(), peers, ..store.clone() };
            assert_verdict(&situation, expected);
            assert_eq!(decision(&situation).record.is_some(), yields, "{situation:#?}");
        }
    }

    // Its own cluster has agreed on an incarnation meanwhile, or it is a drill at another address.
    for other in [with_own_address(RESTORED, Starting), peer(OLD, Serving)] {
        let store = without_recorded_incarnation.clone();
        assert_verdict(&Situation { own_urls: own_urls.clone(), peers: vec![other], ..store }, "Serve");
    }
}

#[test]
fn of_two_boards_that_were_restored_alone_the_later_one_waits_however_far_each_has_come() {
    let urls = |name: &str| vec![format!("http://{name}:2380")];
    let boards = |own: &str, other: &str, id: u64| {
        let mut unopened = Situation { own_urls: urls(own), ..with_store(UNSTARTED) };
        unopened.former.others = vec![urls(other)];

        let state = with_store(RESTORED).state;
        let mut founding = Situation { state, ..unopened.clone() };
        founding.cluster.voters = 1;
        let named = Situation { incarnation: Incarnation { id, ..RESTORED }, ..founding.clone() };
        [unopened, founding, named]
    };

    for first in boards("a", "b", 2) {
        for later in boards("b", "a", 4) {
            let answer = |phase| PeerAnswer {
                incarnation: first.candidate(),
                phase,
                voters: first.voters(),
                details: first.details(),
                ..PeerAnswer::at(&first.own_urls)
            };
            assert_verdict(&Situation { peers: vec![answer(Starting)], ..later.clone() }, "Wait");
            assert_verdict(&Situation { peers: vec![answer(Waiting)], ..later }, "Serve");
        }
    }
}

#[test]
fn the_force_flag_acts_once_for_each_store() {
    for (store, was_forced, acts) in [(OLD, false, true), (OLD, true, false), (UNSTARTED, true, true)] {
        let mut situation = Situation { is_forced: true, was_forced, ..with_store(store) };
        situation.cluster.others = situation.former.others.clone();
        situation.cluster.voters = 2;

        assert_verdict(&situation, "Serve");
        assert_eq!(situation.forces(), acts, "{situation:#?}");
    }
}

#[test]
fn a_record_holds_for_its_own_store_even_if_it_is_damaged() {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    let read = |store| YieldRecord::read(&RealDisk, dir, store).expect("readable");

    let record = YieldRecord::new(RESTORED, vec![vec!["http://a".to_owned(), "http://b".to_owned()]]);
    record.write(&RealDisk, dir, OLD).expect("written");
    assert_eq!(read(OLD), Some(record));
    assert_eq!(read(RECOVERED), None);

    assert_verdict(&Situation { yielded: read(OLD), ..with_store(OLD) }, "Wait");

    std::fs::write(dir.join("IDENTITY"), "").expect("a store");
    std::fs::write(dir.join("YIELDED"), "sto").expect("damaged");
    let error = YieldRecord::read(&RealDisk, dir, OLD).expect_err("it is unusable");
    assert!(super::evidence::markers::reason_to_wait(&error, dir).is_some(), "{error}");

    clear_records(&RealDisk, dir).expect("cleared");
    assert_eq!(read(OLD), None);
}

#[test]
fn a_member_does_not_return_to_the_leaderless_cluster_that_it_left() {
    let founder = PeerAnswer { is_cofounder: true, backup: Some(7), ..peer(UNSTARTED, Waiting) };

    for (phase, expected) in [(Running, "Wait"), (Waiting, "Serve")] {
        let peers = vec![founder.clone(), peer(OLD, phase)];
        let situation =
            Situation { state: DirectoryState::Blank, is_set_aside: true, peers, ..with_store(OLD) };
        assert_verdict(&situation, expected);
    }
}

#[test]
fn a_valid_token_is_never_ignored() {
    for (token, expected) in [
        (TokenState::Spent, "Serve"),
        (TokenState::Related, "JoinByToken"),
        (TokenState::Unrelated, "Refuse"),
    ] {
        assert_verdict(&Situation { token, ..with_store(OLD) }, expected);
        assert_verdict(&Situation { token, ..with_store(UNSTARTED) }, expected);
    }
}

#[test]
fn a_member_that_set_its_data_aside_never_starts_empty() {
    let own_urls = vec!["http://own:2380".to_owned()];
    let mut continuation = peer(RESTORED, Serving);
    continuation.details.store_addresses.clone_from(&own_urls);

    for (peers, expected) in [
        (vec![], "Wait"),
        (vec![peer(OLD, Serving)], "Join(0)"),
        (vec![peer(OLD, Serving), continuation], "Join(1)"),
    ] {
        let own_urls = own_urls.clone();
        assert_verdict(
            &Situation { is_set_aside: true, incarnation: OLD, own_urls, peers, ..Situation::default() },
            expected,
        );
    }
}

#[test]
fn a_blank_directory_follows_if_blank() {
    let single = Lineage { is_of_single_member: true, ..Lineage::default() };

    for (backups, refusing, restoring, restoring_again) in [
        (Ok(vec![]), "Serve", "Serve", "Refuse"),
        (Err("no route".to_owned()), "Wait", "Wait", "Wait"),
        (Ok(vec![single.clone()]), "Refuse", "Restore", "Restore"),
        (Ok(vec![Lineage::default()]), "Refuse", "Refuse", "Refuse"),
        (Ok(vec![single.clone(), single]), "Refuse", "Refuse", "Refuse"),
    ] {
        let blank = |if_blank| Situation { if_blank, backups: Some(backups.clone()), ..Situation::default() };
        assert_verdict(&blank(IfBlank::Warn), "Serve");
        assert_verdict(&blank(IfBlank::Refuse), refusing);
        assert_verdict(&blank(IfBlank::Restore), restoring);

        let unfinished = |if_blank| Situation {
            state: DirectoryState::Unfinished(Interrupted::Restore),
            ..blank(if_blank)
        };
        assert_verdict(&unfinished(IfBlank::New), "Refuse");
        assert_verdict(&unfinished(IfBlank::Restore), restoring_again);
    }
}

#[test]
fn a_member_can_join_the_cluster_that_has_removed_it_since_it_yielded() {
    let mut situation = with_store(RESTORED);
    situation.yielded = Some(YieldRecord::new(OLD, Vec::new()));

    for (may_set_aside, serving, expected) in
        [(false, OLD, "Wait"), (true, UNRELATED, "Wait"), (true, OLD, "Join(0)")]
    {
        situation.may_set_aside = may_set_aside;
        situation.peers = vec![peer(serving, Serving)];
        assert_verdict(&situation, expected);
    }
}

#[test]
fn an_unverified_rival_makes_a_member_wait_without_a_record() {
    let mut situation = with_store(UNSTARTED);
    situation.unverified = vec![peer(OLD, Serving)];
    let Decision { verdict, record } = decision(&situation);
    assert!(verdict.to_string().contains("without TLS"), "{verdict}");
    assert_eq!(record, None);

    situation.unverified = vec![peer(OLD, Waiting)];
    assert_verdict(&situation, "Serve");
}

#[test]
fn stale_join_flags_stop_no_member() {
    let here = vec!["http://here".to_owned()];
    let mut stray =
        Situation { joins: vec![vec!["http://there".to_owned()]], own_urls: here.clone(), ..with_store(OLD) };
    stray.former.others.clear();
    stray.cluster.voters = 1;
    assert_verdict(&stray, "Wait");

    let mut shrunk = stray.clone();
    shrunk.cluster.own_urls = here;
    assert_verdict(&shrunk, "Serve");

    let mut of_earlier_version = stray.clone();
    of_earlier_version.cluster.voters = 0;
    assert_verdict(&of_earlier_version, "Serve");
    assert_verdict(&Situation { has_joined: true, token: TokenState::Spent, ..stray.clone() }, "Serve");
    assert_verdict(&Situation { incarnation: RECOVERED, token: TokenState::Spent, ..stray }, "Serve");
}

#[test]
fn an_unfinished_join_ends_only_with_other_founders_or_by_force() {
    let unfinished = Situation { has_joined: true, ..Situation::default() };
    assert_verdict(&unfinished, "Excluded");

    for released in [
        Situation { has_cofounders: true, ..unfinished.clone() },
        Situation { is_forced: true, ..unfinished },
    ] {
        let Decision { verdict, record } = decision(&released);
        assert_eq!((verdict, record), (StartVerdict::Serve, Some(RecordChange::ForgetJoin)));
    }
}

#[test]
fn a_store_that_cannot_be_read_outranks_an_empty_cluster_only_if_it_has_served() {
    let own_urls = vec!["http://own:2380".to_owned()];
    let mut empty = peer(UNRELATED, Serving);
    empty.details = PeerDetails {
        configured: own_urls.clone(),
        store_addresses: own_urls.clone(),
        ..PeerDetails::default()
    };
    empty.details.notes.is_unwritten = true;

    for is_founding in [false, true] {
        let mut situation =
            Situation { own_urls: own_urls.clone(), peers: vec![empty.clone()], ..with_store(OLD) };
        situation.cluster.is_founding = is_founding;
        assert_eq!(unwritten::decide(&situation).is_some(), !is_founding);
    }
}

#[test]
fn an_empty_cluster_is_named_once_it_has_recorded_all_that_serve() {
    let own_urls = vec!["http://own:2380".to_owned()];
    let founder = |phase, instance, instances: &[u64]| {
        let mut details = PeerDetails {
            configured: own_urls.clone(),
            store_addresses: own_urls.clone(),
            ..PeerDetails::default()
        };
        details.notes.is_unwritten = true;
        let instances = instances.to_vec();
        PeerAnswer { details, instance: Some(instance), instances, ..peer(UNRELATED, phase) }
    };

    for (peers, expected) in [
        (vec![founder(Serving, 7, &[7]), founder(Serving, 0, &[7])], &[][..]),
        (vec![founder(Serving, 7, &[7, 8]), founder(Running, 8, &[7, 8])], &[7, 8]),
        // This one may never reach its leader.
        (vec![founder(Serving, 7, &[7]), founder(Running, 0, &[])], &[7]),
    ] {
        let situation = Situation { own_urls: own_urls.clone(), peers, ..with_store(OLD) };
        assert_eq!(unwritten::outranked_instances(&situation), expected);
    }
}
