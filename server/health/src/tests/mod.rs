mod backup_errors;
mod destinations;
mod ranking;
mod saturation;
mod summary;

use super::*;

const NOW_S: u64 = 1_800_000_000;
const DAY_S: u64 = 86_400;
const GB: u64 = 1_000_000_000;

/// Returns healthy members n1 to n`count`. n2 is the leader if there is one, and n1 has gathered the facts.
fn healthy(count: u64) -> Facts {
    let link = |to| Link { to, round_trip_s: Some(0.001), heard_s: Some(0.3), ..Link::default() };
    let member = |id| MemberFacts {
        id,
        name: format!("n{id}"),
        has_started: true,
        peer_urls: vec![format!("http://n{id}")],
        clock_offset_s: Some(0),
        report: Some(MemberReport {
            version: "1.0".into(),
            election: Some(ElectionFacts { term: 4, leader: Some(count.min(2)), ..ElectionFacts::default() }),
            applied: 10_000,
            links: (1..=count).filter(|to| *to != id).map(link).collect(),
            clock_s: Some(NOW_S),
            election_timeout_s: 1.0,
            resources: Resources {
                data: Usage { used: GB / 2, limit: 2 * GB },
                free_bytes: Some(10 * GB),
                backups: Some(BackupFacts::default()),
                ..Resources::default()
            },
            ..MemberReport::default()
        }),
        ..MemberFacts::default()
    };
    Facts { observer: Some(1), members: (1..=count).map(member).collect(), ..Facts::default() }
}

fn report(facts: &mut Facts, id: u64) -> &mut MemberReport {
    facts.members[id as usize - 1].report.as_mut().expect("it answers")
}

fn link(facts: &mut Facts, from: u64, to: u64) -> &mut Link {
    report(facts, from).links.iter_mut().find(|link| link.to == to).expect("a link")
}

fn leader(facts: &mut Facts, id: u64, leader: Option<u64>) {
    report(facts, id).election.as_mut().expect("it tells").leader = leader;
}

/// Lets connections from one member to another fail, while the other is still heard.
fn block(facts: &mut Facts, from: u64, to: u64, reason: &str) {
    let link = link(facts, from, to);
    link.round_trip_s = None;
    link.failure = Some(LinkFailure { reason: reason.into(), for_s: 60.0 });
}

fn stop_with(facts: &mut Facts, id: u64, for_s: f64, reason: &str) {
    facts.members[id as usize - 1].report = None;
    let links =
        facts.members.iter_mut().filter_map(|other| other.report.as_mut()).flat_map(|it| &mut it.links);
    for link in links.filter(|link| link.to == id) {
        let failure = Some(LinkFailure { reason: reason.into(), for_s });
        *link = Link { to: id, failure, heard_s: Some(for_s), ..Link::default() };
    }
}

/// Lets a process with a certificate from another CA answer at a member's address.
fn replace_with_stranger(facts: &mut Facts, id: u64) {
    stop_with(facts, id, 9.0, "the handshake failed");
    facts.observations.entry(1).or_default().link_causes.insert(id, LinkCause::UnknownAuthority);
}

fn stop(facts: &mut Facts, id: u64) {
    stop_with(facts, id, 60.0, &format!("cannot be reached: http://n{id}: connection refused"));
}

fn firewall(facts: &mut Facts, id: u64) {
    leader(facts, id, None);
    (1..=3).filter(|from| *from != id).for_each(|from| block(facts, from, id, "timed out"));
}

fn with_certificate(facts: &mut Facts, not_before_s: u64, not_after_s: u64) {
    report(facts, 3).resources.certificates =
        vec![CertificateFacts { file: "a.crt".into(), not_before_s, not_after_s }];
}

fn out_of_space(facts: &mut Facts) -> &mut Resources {
    facts.alarms.push(AlarmFacts { member: 3, is_corrupt: false, clears_itself: true });
    &mut report(facts, 3).resources
}

fn backups(facts: &mut Facts) -> &mut BackupTarget {
    let folder = BackupTarget { place: "/mnt".into(), period_s: DAY_S, ..BackupTarget::default() };
    report(facts, 3).resources.backups.as_mut().expect("it tells").folder.insert(folder)
}

/// A fault in a cluster of three, the worst finding with a part of its text, and the failures still tolerated.
type Case = (fn(&mut Facts), Severity, &'static str, Option<usize>);

#[rustfmt::skip] // one case, one line
const CASES: &[Case] = {
    use Severity::{Fault, Outage, Warning};
    &[
        (|f| stop(f, 3), Fault, "n3 (http://n3) is unreachable: connection refused", Some(0)),
        (|f| stop_with(f, 3, 0.5, "reset"), Fault, "n3 (http://n3) is unreachable", Some(0)),
        (|f| stop_with(f, 3, 9.0, "did not answer: timeout"), Fault, "is unreachable: timeout", Some(0)),
        (|f| replace_with_stranger(f, 3), Fault, "waiting for an invitation", Some(0)),
        (|f| stop(f, 2), Outage, "n2 (http://n2) is unreachable", None),
        (|f| { stop(f, 3); f.members[2].has_started = false }, Fault, "2 of 3 voters serve", Some(0)),
        (|f| firewall(f, 3), Outage, "n1 and n2 cannot connect to n3 (http://n3), which is running", Some(0)),
        (|f| { firewall(f, 3); f.members[2].report = None }, Outage, "cannot connect to n3 (http://n3), which is running", Some(0)),
        (|f| firewall(f, 1), Outage, "n2 and n3 cannot connect to n1", Some(0)),
        (|f| block(f, 3, 2, "timed out"), Outage, "n3 cannot connect to n2", Some(0)),
        (|f| block(f, 1, 3, "timed out"), Fault, "n1 cannot connect to n3", Some(0)),
        (|f| { block(f, 1, 3, "timed out"); f.members[2].report = None; link(f, 1, 3).heard_s = None }, Fault, "n1 cannot connect to n3", Some(0)),
        (|f| { f.members[2].report = None; f.members[2].error = Some("refused".into()) }, Fault, "n3 (http://n3) is unreachable", Some(0)),
        (|f| (1..=3).for_each(|id| leader(f, id, None)), Outage, "No leader", None),
        (|f| leader(f, 2, None), Outage, "No leader", None),
        (|f| report(f, 1).read_error = Some("timeout".into()), Outage, "n1 cannot serve clients: timeout", Some(0)),
        (|f| link(f, 1, 3).round_trip_s = Some(0.6), Warning, "600 ms to n3", Some(1)),
        (|f| link(f, 1, 3).answers_at = vec!["http://new".into()], Warning, "n3 answers at http://new", Some(1)),
        (|f| { firewall(f, 1); report(f, 1).stranded_at = Some("10.0.0.9".into()) }, Outage, "n1 has changed: its machine has 10.0.0.9", Some(0)),
        (|f| { firewall(f, 3); f.members[2].report = None; link(f, 2, 3).stranded_at = Some("10.0.0.9".into()) }, Outage, "n3 has changed", Some(0)),
        (|f| with_certificate(f, 0, NOW_S - 1), Outage, "a.crt of n3 has expired", Some(1)),
        (|f| with_certificate(f, 0, NOW_S + 9 * DAY_S), Warning, "a.crt of n3 expires in 9 days", Some(1)),
        (|f| with_certificate(f, NOW_S + DAY_S, u64::MAX), Outage, "not yet valid", Some(1)),
        (|f| { with_certificate(f, NOW_S, u64::MAX); report(f, 3).clock_s = Some(90) }, Outage, "clock of n3 shows 1970", Some(1)),
        (|f| report(f, 3).clock_s = Some(90), Fault, "The clock of n3 is not set", Some(1)),
        (|f| f.members[1..].iter_mut().for_each(|it| it.clock_offset_s = Some(10)), Warning, "n1 is 10 s behind", Some(1)),
        (|f| out_of_space(f).free_bytes = Some(1), Outage, "The disk of n3 is full", Some(1)),
        (|f| out_of_space(f).data.used = 2 * GB, Outage, "its quota of 2.0 GB", Some(1)),
        (|f| { out_of_space(f); }, Outage, "n3 has run out of space", Some(1)),
        (|f| f.alarms.push(AlarmFacts { is_corrupt: true, ..AlarmFacts::default() }), Outage, "CORRUPT", Some(1)),
        (|f| report(f, 3).resources.data.used = 17 * GB / 10, Warning, "85 % of its quota", Some(1)),
        (|f| report(f, 3).resources.free_bytes = Some(GB / 10), Warning, "nearly full: 100.0 MB free", Some(1)),
        (|f| report(f, 3).log_wait_s = 7.0, Outage, "The disk of n3 is slow: one write has taken 7.0 s", Some(1)),
        (|f| report(f, 3).resources.device.flush_recent_s = Some(0.4), Warning, "The disk of n3 is slow", Some(1)),
        (|f| report(f, 3).resources.device.life_left_days = Some(90), Warning, "about 90 days left", Some(1)),
        (|f| report(f, 3).applied = 10, Warning, "n3 is 9990 entries behind", Some(1)),
        (|f| { report(f, 3).applied = 10; report(f, 3).timer_delay_s = 2.0 }, Fault, "behind: it did not run for a while", Some(1)),
        (|f| { report(f, 3).applied = 10; report(f, 3).resources.throttled = vec!["heat".into()] }, Fault, "behind: its CPU is throttled", Some(1)),
        (|f| report(f, 3).timer_delay_s = 30.0, Fault, "n3 did not run for a while: timers were up to 30.0 s late", Some(1)),
        (|f| report(f, 3).version = "1.1".into(), Warning, "n1 1.0, n2 1.0 and n3 1.1", Some(1)),
        (|f| backups(f).error = Some("no space".into()), Fault, "The last backup of n3 failed: no space", Some(1)),
        (|f| backups(f).age_s = Some(3 * DAY_S), Warning, "the newest in /mnt is 3 days old", Some(1)),
        (|f| *f = healthy(2), Warning, "two voters tolerates no failure", Some(0)),
    ]
};

#[test]
fn each_fault_is_named_first_and_nothing_destructive_is_advised() {
    for (inject, severity, cause, tolerated) in CASES {
        let mut facts = healthy(3);
        inject(&mut facts);
        let assessment = facts.assess();
        let problems = assessment.problems();
        let worst = problems.first().unwrap_or_else(|| panic!("no problem for {cause}"));
        assert!(worst.text.contains(cause) && worst.severity == *severity, "{cause}: {problems:#?}");
        assert_eq!(assessment.tolerated_failures, *tolerated, "{cause}");

        for Finding { advice, .. } in problems {
            assert!(
                !advice.is_empty() && !advice.contains("recover") && !advice.contains("member remove"),
                "{advice}"
            );
        }
    }
}

#[test]
fn healthy_clusters_have_no_problem() {
    for (count, tolerated) in [(1, 0), (3, 1), (4, 1), (5, 2), (11, 5)] {
        let assessment = healthy(count).assess();
        assert_eq!(
            (assessment.problems(), assessment.tolerated_failures),
            (Vec::new(), Some(tolerated)),
            "{count}"
        );
        assert!(assessment.members.values().all(|member| member.state == MemberState::Healthy));
    }

    // A member of an earlier version answers, and reports nothing.
    let mut mixed = healthy(3);
    *report(&mut mixed, 2) = MemberReport::default();
    assert_eq!((mixed.assess().problems(), mixed.assess().leader), (Vec::new(), Some(2)));
}

#[test]
fn states_tell_a_dead_member_from_a_blocked_one() {
    let state = |inject: fn(&mut Facts)| {
        let mut facts = healthy(3);
        inject(&mut facts);
        facts.assess().members[&3].state
    };
    assert_eq!(state(|facts| stop(facts, 3)), MemberState::Unreachable);
    assert_eq!(state(|facts| firewall(facts, 3)), MemberState::NotServing);
    assert_eq!(state(|facts| backups(facts).error = Some("full".into())), MemberState::Warning);
    assert_eq!(state(|facts| out_of_space(facts).data.used = 2 * GB), MemberState::Warning);
}

#[test]
fn a_slow_link_gets_time_to_reconnect_before_a_firewall_is_suspected() {
    let suspects_firewall = |round_trip_s, for_s| {
        let mut facts = healthy(3);
        let link = link(&mut facts, 1, 3);
        link.round_trip_s = Some(round_trip_s);
        link.failure = Some(LinkFailure { reason: "timed out".into(), for_s });
        facts.assess().problems().iter().any(|problem| problem.advice.contains("firewall"))
    };
    assert!(!suspects_firewall(0.6, 3.0));
    assert!(suspects_firewall(0.6, 10.0));
    assert!(suspects_firewall(0.001, 3.0));
}

#[test]
fn a_starved_member_explains_a_failed_connection() {
    for (starved, is_suspected) in [(1, true), (3, true), (2, false)] {
        let mut facts = healthy(3);
        link(&mut facts, 1, 3).failure = Some(LinkFailure { reason: "timed out".into(), for_s: 12.0 });
        report(&mut facts, starved).timer_delay_s = 3.2;

        let suspects_firewall = facts.assess().problems().iter().any(|it| it.advice.contains("firewall"));
        assert_eq!(suspects_firewall, !is_suspected, "member {starved} is starved");
    }
}

#[test]
fn removal_is_advised_only_after_a_quorum_has_missed_a_member_for_long() {
    let advises =
        |facts: &Facts| facts.assess().problems().iter().any(|it| it.advice.contains("member remove 3"));
    let mut facts = healthy(3);
    stop_with(&mut facts, 3, 7200.0, "timed out");
    assert!(advises(&facts));
    stop(&mut facts, 2);
    assert!(!advises(&facts), "this member may be the one that is cut off");
    assert!(facts.assess().problems().iter().any(|it| it.text.starts_with("No quorum: 1 of 3")));
}

#[test]
fn a_client_that_reaches_only_a_follower_does_not_conclude_that_the_others_are_down() {
    let mut facts = Facts { observer: None, ..healthy(3) };
    report(&mut facts, 1).links.clear();
    facts.members[1..].iter_mut().for_each(|member| member.report = None);
    let assessment = facts.assess();
    assert_eq!((assessment.leader, assessment.tolerated_failures), (Some(2), None));
    let found: Vec<_> = assessment.problems().iter().map(|it| (it.check, it.severity)).collect();
    assert_eq!(found, [("address", Severity::Warning); 2]);
}

#[test]
fn a_problem_is_dated_by_its_facts_or_else_by_when_it_was_first_found() {
    let mut facts = healthy(3);
    stop(&mut facts, 3);
    facts.ongoing_s = facts.assess().problems().iter().map(|problem| (problem.key(), 55)).collect();
    let dated: Vec<_> = facts.assess().problems().iter().map(|it| (it.check, it.since_s)).collect();
    assert_eq!(dated, [("missing", Some(60)), ("quorum", Some(55))]);
}

#[test]
fn a_member_without_a_leader_names_each_voter_with_its_own_cause() {
    let mut facts = healthy(5);
    assert_eq!(why_no_leader(&facts), None);
    facts.members[1..].iter_mut().for_each(|member| member.report = None);
    leader(&mut facts, 1, None);
    stop(&mut facts, 2);
    link(&mut facts, 1, 3).connects_back = Some(false);
    link(&mut facts, 1, 4).vote_refusal = Some("it has a longer log".into());

    let why = why_no_leader(&facts).expect("no leader");
    let causes: Vec<_> = why.split("; ").collect();
    assert_eq!(causes[0], "n2 (http://n2): cannot be reached: connection refused");
    assert!(
        causes[1].starts_with("n3 (http://n3): answers, but cannot connect to this member at http://n1"),
        "{why}"
    );
    assert_eq!(causes[2..], ["n4 (http://n4): did not vote for this member: it has a longer log"]);
}

/// Two members and a witness. n2 is the leader.
fn witnessed() -> Facts {
    let mut facts = healthy(2);
    let view = WitnessFacts {
        address: "nas:2390".into(),
        is_voter: true,
        has_answered: true,
        ..WitnessFacts::default()
    };
    (1..=2).for_each(|id| report(&mut facts, id).witness = Some(view.clone()));
    facts
}

fn witness(facts: &mut Facts, id: u64) -> &mut WitnessFacts {
    report(facts, id).witness.as_mut().expect("it has one")
}

fn cut_witness(facts: &mut Facts, id: u64) {
    witness(facts, id).failure = Some(LinkFailure { reason: "timed out".into(), for_s: 9.0 });
}

fn alone(facts: &mut Facts) {
    facts.observer = Some(2);
    stop(facts, 1);
    let view = witness(facts, 2);
    view.is_alone = true;
    view.holder = Some(2);
    view.held_s = Some(600);
}

fn leaderless(facts: &mut Facts) {
    stop(facts, 2);
    leader(facts, 1, None);
}

#[test]
fn a_witness_tolerates_a_failure_only_while_either_member_could_use_it() {
    let well = witnessed().assess();
    assert!(well.problems().is_empty() && well.has_witness, "{:?}", well.problems());
    assert_eq!(well.tolerated_failures, Some(1));
    let cases: [Case; 8] = [
        (
            |facts| cut_witness(facts, 1),
            Severity::Warning,
            "n1 cannot reach the witness at nas:2390",
            Some(0),
        ),
        (|facts| witness(facts, 1).has_answered = false, Severity::Warning, "tolerates no failure", Some(0)),
        (|facts| witness(facts, 2).holder = Some(2), Severity::Warning, "tolerates no failure", Some(0)),
        (
            |facts| {
                cut_witness(facts, 1);
                witness(facts, 1).is_lost = true;
            },
            Severity::Fault,
            "bramble-witness invite",
            Some(0),
        ),
        (alone, Severity::Fault, "only one copy of new writes: n2 continues without n1", Some(0)),
        (
            |facts| {
                alone(facts);
                cut_witness(facts, 2);
            },
            Severity::Fault,
            "Do not restart n2",
            Some(0),
        ),
        (
            |facts| {
                leaderless(facts);
                let view = witness(facts, 1);
                view.is_refused = true;
                view.holder = Some(2);
                view.held_s = Some(600);
            },
            Severity::Outage,
            "loses the writes that n2 acknowledged while it ran alone, which began 10 min ago",
            None,
        ),
        (
            |facts| {
                leaderless(facts);
                cut_witness(facts, 1);
            },
            Severity::Outage,
            "n1 can use neither n2 nor the witness",
            None,
        ),
    ];

    for (fault, severity, text, tolerated) in cases {
        let mut facts = witnessed();
        fault(&mut facts);
        let assessment = facts.assess();
        let says = |found: &&Finding| format!("{} {}", found.text, found.advice).contains(text);
        let found = assessment
            .problems()
            .into_iter()
            .take(if severity == Severity::Warning { 2 } else { 1 })
            .find(says)
            .map(|found| found.severity);

        assert_eq!(
            (found, assessment.tolerated_failures),
            (Some(severity), tolerated),
            "{text}: {assessment:#?}"
        );
    }

    let mut facts = witnessed();
    alone(&mut facts);
    assert_eq!(
        facts.assess().problems().first().map(|it| (it.check, it.since_s)),
        Some(("copies", Some(600)))
    );
}

#[test]
fn observations_are_findings() {
    type Observe = fn(&mut Observations);
    let rows: [(Observe, &[&str]); 9] = [
        (|seen| seen.is_withdrawn = true, &["disk full"]),
        (|seen| seen.client_failures.push(ClientFailure::default()), &["errors"]),
        (|seen| seen.unclean_starts = 1, &[]),
        (|seen| seen.unclean_starts = 4, &["unclean restarts"]),
        (|seen| seen.address_changes = 4, &["address changes"]),
        (|seen| seen.undervoltages = Some(0), &[]),
        (|seen| seen.undervoltages = Some(1), &["power supply"]),
        (|seen| seen.issued_until_s = [("k3s".into(), NOW_S + 31 * DAY_S)].into(), &[]),
        (|seen| seen.issued_until_s = [("k3s".into(), NOW_S + 29 * DAY_S)].into(), &["issued certificate"]),
    ];

    for (observe, expected) in rows {
        let mut cluster = healthy(3);
        observe(cluster.observations.entry(1).or_default());
        let found: Vec<_> = cluster.assess().problems().iter().map(|problem| problem.check).collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn findings_about_free_space_include_the_key_reserve() {
    type Change = fn(&mut Facts);
    let rows: [(Change, &str); 3] = [
        (|f| report(f, 3).resources.free_bytes = Some(12 * GB / 10), "Below 1.1 GB, it stops"),
        (|f| out_of_space(f).free_bytes = Some(GB), "once 1.1 GB is free"),
        (|f| f.observations.entry(3).or_default().is_withdrawn = true, "once 1.1 GB is free"),
    ];

    for (change, expected) in rows {
        let mut cluster = healthy(3);
        let reserve = crate::DiskReserve { bytes: GB + (64 << 20), resume_bytes: GB + (80 << 20) };
        cluster.observations.entry(3).or_default().disk_reserve = reserve;
        assert_eq!(cluster.assess().problems().len(), 0);

        change(&mut cluster);
        let advice: Vec<_> = cluster.assess().problems().iter().map(|found| found.advice.clone()).collect();
        assert!(advice.iter().any(|advice| advice.contains(expected)), "{advice:?}");
    }
}

#[test]
fn a_reported_cause_counts_whatever_the_message_says() {
    let mut cluster = healthy(3);
    stop(&mut cluster, 3);
    cluster.observations.entry(1).or_default().link_causes.insert(3, LinkCause::UnknownAuthority);
    assert!(cluster.assess().problems().iter().any(|problem| problem.text.contains("invitation")));
}

#[test]
fn the_message_of_a_failed_link_is_not_its_cause() {
    let mut cluster = healthy(3);
    stop_with(&mut cluster, 3, 60.0, "cannot resolve certificate-authority.example");
    assert!(cluster.assess().problems().iter().all(|problem| !problem.advice.contains("invitation")));
}

#[test]
fn a_cluster_without_a_leader_learns_that_a_stranger_may_be_its_successor() {
    for (stranger, has_lost_its_leader) in [(2, true), (3, false)] {
        let mut cluster = healthy(3);
        replace_with_stranger(&mut cluster, stranger);

        let offers_to_join =
            cluster.assess().problems().iter().any(|problem| problem.advice.contains("set-aside"));
        assert_eq!(offers_to_join, has_lost_its_leader);
    }
}

#[test]
fn uploads_are_overdue_only_if_no_member_knows_a_recent_one() {
    let severity = |ages_s: [Option<u64>; 2], scheduled_for_s| {
        let mut cluster = healthy(2);
        for (id, age_s) in (1..).zip(ages_s) {
            let url =
                BackupTarget { place: "s3://b".into(), age_s, period_s: u64::MAX, ..BackupTarget::default() };
            report(&mut cluster, id).resources.backups.as_mut().expect("it tells").url = Some(url);
            let details =
                BackupDetails { period_s: Some(DAY_S), scheduled_for_s, ..BackupDetails::default() };
            cluster.observations.entry(id).or_default().backups.insert("s3://b".into(), details);
        }
        cluster.assess().findings.iter().filter(|it| it.check == "backups").map(|it| it.severity).max()
    };

    assert_eq!(severity([Some(6 * DAY_S), Some(60)], 9 * DAY_S), Some(Severity::Ok));
    assert_eq!(severity([Some(3 * DAY_S), None], 9 * DAY_S), Some(Severity::Warning));
    assert_eq!(severity([None, None], 60), Some(Severity::Ok));
    assert_eq!(severity([None, None], 6 * DAY_S), Some(Severity::Fault));
}

#[test]
fn a_comparison_of_checksums_is_no_check_and_a_missing_quorum_no_missing_backup() {
    let mut cluster = healthy(1);
    let url = BackupTarget {
        place: "s3://b".into(),
        age_s: Some(60),
        checked_s: Some(5),
        ..BackupTarget::default()
    };
    report(&mut cluster, 1).resources.backups.as_mut().expect("it tells").url = Some(url);
    assert!(cluster.newest_backups()[0].ends_with("checked 5 s ago"));

    let details = BackupDetails { is_check_partial: true, ..BackupDetails::default() };
    cluster.observations.entry(1).or_default().backups.insert("s3://b".into(), details);
    assert!(cluster.newest_backups()[0].ends_with("but the member has no key to test a restore"));
    assert!(cluster.assess().findings.iter().any(|it| it.check == "backup check" && it.is_unknown()));

    let url = BackupTarget { place: "s3://b".into(), ..BackupTarget::default() };
    report(&mut cluster, 1).resources.backups.as_mut().expect("it tells").url = Some(url);
    assert_eq!(cluster.newest_backups(), ["none is known in s3://b"]);
    leader(&mut cluster, 1, None);
    assert_eq!(cluster.newest_backups(), ["those in s3://b are not looked up without a quorum"]);
}

fn stall(cluster: &mut Facts, id: u64, cause: StallCause, stops_cluster: bool) {
    cluster.observations.entry(id).or_default().write_stall =
        Some(WriteStall { cause, for_s: 9, stops_cluster });
    report(cluster, id).read_error = Some(cause.reason().into());
}

#[test]
fn a_stall_is_named_once_and_counts_for_the_members_that_it_stops() {
    let outages = |cluster: &Facts| {
        let assessment = cluster.assess();
        let outages = assessment.problems().into_iter().filter(|found| found.severity == Severity::Outage);
        let serving = assessment.members.values().filter(|member| member.state != MemberState::NotServing);
        (outages.map(|found| found.text.as_str()).collect::<Vec<_>>().join("; "), serving.count())
    };

    let mut cluster = healthy(3);
    stall(&mut cluster, 2, StallCause::Apply, false);
    let text = "n2 cannot commit writes: applying committed entries to its store hangs";
    assert_eq!(outages(&cluster), (text.into(), 2));

    stall(&mut cluster, 2, StallCause::LogFull, true);
    stall(&mut cluster, 1, StallCause::Leader, false);
    let text =
        "No member can commit writes, because the leader n2 cannot: its log is full, and cannot be purged";
    assert_eq!(outages(&cluster), (text.into(), 0));

    stall(&mut cluster, 3, StallCause::Disk, false);
    assert!(outages(&cluster).0.starts_with("n3 cannot commit writes: a write to its disk hangs; No member"));
}

#[test]
fn the_network_is_suspected_only_if_no_disk_has_hung() {
    let suspects_network = |log_wait_s, storage_stalled_ago_s| {
        let mut cluster = healthy(3);
        stall(&mut cluster, 2, StallCause::Quorum, true);
        cluster.observations.entry(1).or_default().client_failures.push(ClientFailure::default());
        cluster.observations.entry(3).or_default().storage_stalled_ago_s = storage_stalled_ago_s;
        report(&mut cluster, 3).log_wait_s = log_wait_s;
        cluster.assess().problems().iter().any(|found| found.advice.contains("MTU"))
    };

    assert!(suspects_network(0.1, None) && suspects_network(0.1, Some(3600)));
    assert!(!suspects_network(20.0, None) && !suspects_network(0.1, Some(10)));
}

#[test]
fn writes_that_wait_for_a_copy_are_no_fault_of_the_network() {
    let mut cluster = healthy(3);
    stall(&mut cluster, 2, StallCause::Quorum, true);
    cluster.observations.entry(3).or_default().copy =
        Some(DataCopy::new(CopyStage::Receiving, GB / 10, GB / 2));

    let assessment = cluster.assess();
    let writes = assessment.problems().into_iter().find(|found| found.check == "writes").expect("a finding");
    assert!(writes.advice.starts_with("Writes resume once the data is copied to n3"), "{writes:?}");
}

#[test]
fn a_copy_is_shown_in_place_of_its_consequences() {
    let problems = |mut cluster: Facts, stage| {
        cluster.observations.entry(1).or_default().copy = Some(DataCopy::new(stage, GB / 10, GB / 2));
        let assessment = cluster.assess();
        let problems = assessment.problems().into_iter().filter(|found| found.check != "quorum");
        problems
            .map(|found| format!("{}: {}", found.severity.name(), found.text))
            .collect::<Vec<_>>()
            .join("; ")
    };

    let mut blank = healthy(1);
    blank.members[0].seat = Seat::Joining;
    leader(&mut blank, 1, None);
    assert_eq!(blank.assess().problems()[0].text, "No leader has contacted this member");
    assert_eq!(
        problems(blank, CopyStage::Receiving),
        "warning: n1 is copying the data from the leader (100.0 MB of about 500.0 MB), and cannot vote or serve until \
         it has caught up"
    );

    for (seat, severity) in [(Seat::Learner, "warning"), (Seat::Voter, "outage")] {
        let mut facts = healthy(4);
        facts.members[0].seat = seat;
        report(&mut facts, 1).applied = 1;
        assert_eq!(
            problems(facts, CopyStage::Installing),
            format!(
                "{severity}: n1 is installing its copy of the data (100.0 MB), and cannot serve until it has caught up"
            )
        );
    }
}

#[test]
fn a_member_that_cannot_keep_up_is_not_said_to_catch_up() {
    let mut cluster = healthy(3);
    report(&mut cluster, 3).applied = 1;
    let wasted = WastedSnapshots { count: 2, next_in_s: Some(45) };
    cluster.observations.entry(2).or_default().outrun.insert(3, wasted);

    let assessment = cluster.assess();
    let lags: Vec<_> = assessment.findings.iter().filter(|found| found.check == "lag").collect();
    let [found] = lags[..] else { panic!("{lags:?}") };
    assert_eq!(found.text, "n3 cannot keep up: it has fallen behind again after 2 snapshots");
    assert!(found.severity == Severity::Fault && found.advice.contains("within 45 s"), "{found:?}");
}
