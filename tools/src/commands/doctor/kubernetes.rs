//! Checks how the Kubernetes on this machine is tied to the member.
use super::fact::{Fact, Facts, Verdict};
use super::machine::HERE;
use crate::client::Connection;
use crate::commands::local_kubernetes;
use crate::commands::migrate::distributions_starting_member;
use crate::context::Context;
use crate::k3s::config::K3sConfig;
use crate::k3s::datastore::OwnDatastore;
use crate::k3s::exchange::{K3sToken, TokenBackup};
use crate::machine::service_member::LocalCluster;

pub(super) async fn check(connection: &Connection, context: Context) -> Vec<Fact> {
    let mut all = Vec::new();
    let mut facts = Facts::new(HERE, &mut all);
    if let Some(problem) = local_kubernetes::problem(context).await {
        facts.finding(problem);
    }
    if let Some(backup) = token_backup(connection, context).await {
        k3s_token(&mut facts, backup);
    }

    for distribution in distributions_starting_member().filter(|_| context.installation().exists()) {
        facts.look(
            "start order",
            format!("each restart of {distribution} starts the member, also while you restore or recover it"),
            format!("run `sudo bramblectl connect {distribution}`"),
        );
    }
    all
}

/// If Kubernetes does not use the store, turns the passed checks of its backups into warnings, because those backups lack
/// what Kubernetes writes. This machine and the cluster may both report the unused store, and only the first report stays.
pub(super) fn qualify_backups(facts: &mut Vec<Fact>) {
    let says_unused = |fact: &Fact| local_kubernetes::reports_unused_data(fact.name);
    let Some(first) = facts.iter().position(says_unused) else { return };
    facts.extract_if(first + 1.., |fact| says_unused(fact)).for_each(drop);

    let advice = facts[first].advice.clone();
    for fact in facts.iter_mut().filter(|fact| fact.name.starts_with("backups") && fact.advice.is_none()) {
        fact.state = Verdict::Look;
        fact.value += ", but of data that Kubernetes does not use";
        fact.advice.clone_from(&advice);
    }
}

/// Returns `None` unless this machine has a k3s with a token that uses Bramble, and this user can read that.
async fn token_backup(connection: &Connection, context: Context) -> Option<TokenBackup> {
    context.installation().data_dir()?;
    let config = K3sConfig::read()
        .ok()
        .filter(|config| config.uses_bramble() && OwnDatastore::of(config).is_none())?;
    let token = K3sToken::read(&config, context).ok()?;

    let keys = async { LocalCluster::open(connection).await?.bootstrap_keys().await };
    TokenBackup::of(token, keys.await, context)
}

fn k3s_token(facts: &mut Facts<'_>, backup: TokenBackup) {
    const NAME: &str = "k3s token";
    const CONNECT: &str = "run `sudo bramblectl connect k3s`";
    match backup {
        TokenBackup::Saved => facts.ok(NAME, "the member saves it with its encrypted backups"),
        TokenBackup::DoesNotFit => {
            facts.bad(NAME, "the token does not open the member's data, so k3s cannot start", CONNECT)
        }
        TokenBackup::Outdated => facts.look(
            NAME,
            "the backups get an outdated token, so k3s may be unable to use restored data",
            CONNECT,
        ),
        TokenBackup::Missing => {
            facts.look(NAME, "the token is in no backup, and k3s cannot use its data without it", CONNECT)
        }
        TokenBackup::NotEncrypted => facts.look(
            NAME,
            "the token is in no backup of this member, and k3s cannot use its data without it",
            "run `sudo bramblectl backup setup URL`",
        ),
        TokenBackup::NotCompared(why) => facts.unknown(
            NAME,
            format!("the token was not compared with the data: {why}"),
            "run the doctor while the member serves",
        ),
    }
}
