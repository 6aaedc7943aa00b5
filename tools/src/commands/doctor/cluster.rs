//! Reports the results of the cluster health checks.
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use bramble_health::{CertificateFacts, certificate};
use bramble_tls::CertificateUse;
use futures_util::future::join_all;

use super::client_urls::try_client_urls;
use super::fact::{Fact, Facts};
use crate::client::Connection;
use crate::client::survey::Survey;

/// Returns the check results for the cluster, followed by the results for each member.
pub(super) async fn check(survey: &Survey, connection: &Connection) -> Vec<Fact> {
    let mut all = Vec::new();
    let mut cluster = Facts::new("the cluster", &mut all);
    for why in &survey.failures {
        let advice = "Fix the connection, or query another member with --endpoints. `bramblectl doctor \
                      --data-dir DIR` checks a machine without a running member.";
        cluster.bad("endpoint", why, advice);
    }

    for (endpoint, id) in &survey.foreign {
        let advice = "Check --endpoints. If that member should belong to this cluster, save a snapshot of \
                      it, stop it, and add it with an empty data directory.";
        cluster.bad(
            "data",
            format!("{endpoint} belongs to another cluster, {id:x}, and has other data"),
            advice,
        );
    }

    own_certificates(&mut cluster, connection);
    let Some(facts) = &survey.facts else { return all };
    let (local, shared): (Vec<_>, Vec<_>) =
        facts.assess().findings.into_iter().partition(|found| found.is_local);
    if facts.observer.is_none() {
        cluster.unknown(
            "scope",
            "only basic member status is available: etcd and earlier versions of Bramble report no \
             diagnostics",
            "run `bramblectl doctor` on each machine",
        );
    }
    shared.into_iter().for_each(|found| cluster.finding(found));

    let tried = join_all(facts.members.iter().map(|member| try_client_urls(member, connection))).await;
    for (member, urls) in facts.members.iter().zip(tried) {
        let url =
            member.peer_urls.iter().chain(&member.client_urls).next().map_or("no address", String::as_str);
        let mut section = Facts::new(format!("{} at {url}", member.name), &mut all);
        local
            .iter()
            .filter(|found| found.member == Some(member.id))
            .for_each(|found| section.finding(found.clone()));
        urls.into_iter().for_each(|url| url.report(&mut section));
    }
    all
}

/// Checks the certificates given on the command line, which other clients may be using too.
fn own_certificates(facts: &mut Facts<'_>, connection: &Connection) {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let read = |(path, used_as): (&Option<PathBuf>, _)| {
        let path = path.as_ref()?;
        let valid = bramble_tls::validity_s(&std::fs::read(path).ok()?, used_as)?;
        Some(CertificateFacts {
            file: path.display().to_string(),
            not_before_s: *valid.start(),
            not_after_s: *valid.end(),
        })
    };

    let files =
        [(&connection.cert, CertificateUse::Chain), (&connection.cacert, CertificateUse::Authorities)];
    for file in files.into_iter().filter_map(read) {
        facts.finding(certificate("this client", &file, now_s));
    }
}
