use super::*;
use crate::summary::HealthSummary;

fn cut_off_first(facts: &mut Facts) {
    firewall(facts, 1);
    (2..=3).for_each(|to| block(facts, 1, to, "timed out"));
}

fn stop_two(facts: &mut Facts) {
    (2..=3).for_each(|id| stop(facts, id));
}

fn with(inject: fn(&mut Facts)) -> Facts {
    let mut facts = healthy(3);
    inject(&mut facts);
    facts
}

#[test]
fn the_first_line_says_what_clients_get() {
    for (facts, expected) in [
        (healthy(3), "Clients are served."),
        (with(|f| backups(f).error = Some("full".into())), "Clients are served."),
        (with(|f| stop(f, 3)), "Clients are still served."),
        (with(cut_off_first), "Clients are served by n2 and n3, but not by n1."),
        (with(|f| block(f, 3, 2, "timed out")), "Clients are served by n1 and n2, but not by n3."),
        (with(|f| with_certificate(f, 0, NOW_S - 1)), "Clients are served by n1 and n2, but not by n3."),
        (with(|f| out_of_space(f).free_bytes = Some(1)), "All members refuse puts."),
        (with(|f| stop(f, 2)), "No leader: writes and linearizable reads fail on n1 and n3."),
        (with(stop_two), "No quorum: writes and linearizable reads fail on n1."),
    ] {
        assert_eq!(HealthSummary::of(&facts, &facts.assess()).consequence, expected);
    }
}

#[test]
fn each_advice_is_given_once() {
    let checks = |facts: Facts| -> Vec<Vec<&str>> {
        let assessment = facts.assess();
        let causes = HealthSummary::of(&facts, &assessment).causes;
        causes.iter().map(|cause| cause.problems.iter().map(|problem| problem.check).collect()).collect()
    };

    assert_eq!(checks(with(stop_two)), [vec!["quorum"], vec!["missing"; 2]]);
    assert_eq!(checks(with(cut_off_first)), [vec!["no way to"; 3], vec!["leader"], vec!["quorum"]]);
}

#[test]
fn the_table_and_the_count_agree_on_who_serves() {
    for facts in CASES.iter().map(|case| with(case.0)).chain([with(cut_off_first)]) {
        let assessment = facts.assess();
        let Some(count) = assessment.findings.iter().find(|found| found.text.contains("voters serve")) else {
            continue;
        };

        let states = assessment.members.values().map(|status| status.state);
        let serving = states.filter(|state| matches!(state, MemberState::Healthy | MemberState::Warning));
        assert!(count.text.starts_with(&format!("{} of 3", serving.count())), "{assessment:#?}");
    }
}

#[test]
fn a_full_quota_is_reported_once_with_the_way_to_raise_it_that_works() {
    let command = "`sudo bramblectl config set quota-backend-bytes 3815MiB`";
    for (source, expected) in [
        (Some(SettingSource::Default), format!("run {command}. The alarm")),
        (Some(SettingSource::Cluster), format!("run {command}. The alarm")),
        (Some(SettingSource::Board), format!("run {command}. A member's own")),
        (None, "restart each member with a larger".to_owned()),
    ] {
        let mut facts = healthy(3);
        out_of_space(&mut facts);
        (1..=3).for_each(|id| report(&mut facts, id).resources.data.used = 2 * GB);
        facts.observations.entry(3).or_default().settings = source.map(|source| {
            let quota = SettingFact { value: "2GB".into(), source, overridden: None };
            SettingsFacts {
                values: [("quota-backend-bytes".into(), quota)].into(),
                ..SettingsFacts::default()
            }
        });

        let assessment = facts.assess();
        let [alarm] = assessment.problems()[..] else { panic!("{assessment:#?}") };
        assert!(alarm.advice.contains(&expected), "{alarm:?}");
    }
}
