//! Foresees the next start of a data directory, from what its member would read and ask.
use std::path::Path;

use bramble_core::disk::real::RealDisk;
use bramble_core::shell;
use bramble_setup::credentials::ClusterCredentials;
use bramble_setup::host::waiting::WaitingMember;
use bramble_setup::printed::absolute;
use bramble_setup::service::ServiceSettings;
use bramble_setup::startup::Situation;
use bramble_setup::startup::evidence::start_facts::PeerAnswers;
use bramble_setup::startup::new_card::card_plan::CardPlan;
use bramble_setup::{layout, printed};
use futures_util::future::join_all;

use super::etcd_installation::indented;
use super::{LocalSetup, image, local_member, restart};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::peer_port::{PeerCaller, PeerReply};
use crate::context::{Context, EtcdInstallation, Starter};
use crate::files::{account, import_guard};

/// Returns the situation in `dir`, with the answers of the machines that its member knows.
pub(crate) async fn survey(
    dir: &Path,
    connection: &Connection,
    context: Context,
) -> Result<Situation, Failure> {
    let owner = account::act_for_data_dir(dir, None)?;
    let mut situation = inspect(dir, context)?;
    let credentials = credentials_in(dir);
    drop(owner);

    let caller = PeerCaller::new(credentials.as_ref().map(|it| &it.authorities), connection);
    let machines = situation.known_machines();
    let replies = join_all(machines.iter().map(|urls| caller.ask(urls))).await;

    let instance = situation.state.ids(dir)?.map(|ids| ids.instance);
    let mut answers = PeerAnswers::default();
    for (urls, reply) in machines.iter().zip(replies) {
        match reply {
            PeerReply::Answers(seen) => answers.verified.push(seen.seen_by(&situation.own_urls, instance)),
            PeerReply::Unusable if situation.is_new_card() && !situation.overrules() => {
                answers.unasked.push(urls.clone())
            }
            PeerReply::Unusable | PeerReply::Silent => {}
        }
    }
    answers.add_to(&mut situation);
    Ok(situation)
}

/// Returns the CAs that the member in `dir` would start with. Damaged ones count as missing.
pub(crate) fn credentials_in(dir: &Path) -> Option<ClusterCredentials> {
    let restored = ClusterCredentials::restored(dir).ok().flatten();
    restored.or_else(|| ClusterCredentials::read(dir).ok().flatten())
}

/// Like [`instructions`]. Data from a server with TLS does not start with the default listener.
pub(crate) fn instructions_after_import(dir: &Path, context: Context) -> Vec<String> {
    let has_listener = image::data_dirs() == [absolute(dir)]
        || EtcdInstallation::of_bramble_in(dir, context).is_some()
        || layout::has_authority(dir)
        || service_of(dir, context).is_some_and(|service| service.value("listen-client-urls").is_some());
    if has_listener || !import_guard::exists(dir) {
        return instructions(dir, context);
    }

    let init = match service_of(dir, context) {
        Some(_) => "sudo bramble init --service".to_owned(),
        None => printed::init_command(dir),
    };
    vec![
        "The source used TLS. Stop it, and start Bramble with the same listeners and certificates. To get \
         new certificates instead, run:"
            .to_owned(),
        format!("  {init}"),
    ]
}

/// Returns the lines that say how to start the member.
pub(crate) fn instructions(dir: &Path, context: Context) -> Vec<String> {
    if image::data_dirs() == [absolute(dir)] {
        return vec!["Start the member's container, or restart it if it waits.".to_owned()];
    }

    if let Some(server) = EtcdInstallation::of_bramble_in(dir, context) {
        return instructions_in_place_of_etcd(server);
    }

    let Some(service) = service_of(dir, context) else { return instructions_without_service(dir, context) };

    let needs_default_port = service.value("listen-client-urls").is_none_or(|urls| urls.contains(":2379"));
    if needs_default_port
        && !WaitingMember::is_in(dir)
        && local_member::is_default_port_taken()
        && restart::is_stopped()
    {
        return vec![
            "Another server has port 2379. If Bramble is to replace it, stop and disable that server, and only then enable \
             the service bramble."
                .to_owned(),
        ];
    }

    // `systemctl` prints nothing until the member serves.
    let has_cofounders = service.value("initial-cluster").is_some_and(|members| members.contains(','));
    let may_wait =
        has_cofounders || inspect(dir, context).is_ok_and(|situation| !situation.known_machines().is_empty());

    let command = if WaitingMember::is_in(dir) {
        // The waiting member has already read its settings and its CAs, so it needs a restart.
        "sudo systemctl enable bramble && sudo systemctl restart --no-block bramble"
    } else if may_wait {
        "sudo systemctl enable --now --no-block bramble"
    } else {
        return vec!["Start the server: sudo systemctl enable --now bramble".to_owned()];
    };
    vec![
        format!("Start the server: {command}"),
        "That command returns at once. A few seconds later, `sudo bramblectl status` shows that the member \
         serves, or why it waits."
            .to_owned(),
    ]
}

fn instructions_without_service(dir: &Path, context: Context) -> Vec<String> {
    // A member from `bramble init` finds its addresses in the directory.
    let derives_flags = layout::has_authority(dir) || layout::is_restored_with_tls(dir);
    if let Ok(situation) = inspect(dir, context)
        && !derives_flags
        && needs_flags(&situation)
    {
        return instructions_with_flags(&situation);
    }

    let command = shell::command("bramble --data-dir {}", &[&absolute(dir)]);
    let start = format!("Start the server: {}{command}", printed::sudo(dir));
    let stop = WaitingMember::is_in(dir).then(|| {
        "Stop the member that waits in this directory, and add its flags to this command.".to_owned()
    });
    stop.into_iter().chain([start]).collect()
}

fn needs_flags(situation: &Situation) -> bool {
    let has_peers = !situation.own_urls.is_empty() && !situation.known_machines().is_empty();
    situation.is_restored_member() || has_peers && !situation.is_new_card()
}

fn instructions_with_flags(situation: &Situation) -> Vec<String> {
    let verb = if WaitingMember::is_in(&situation.dir) { "Restart" } else { "Start" };
    let mut lines = vec![format!("{verb} this member with its old flags.")];

    if !situation.own_urls.is_empty() {
        let urls = situation.own_urls.join(",");
        lines[0] +=
            &format!(" At another peer URL than {urls}, it would be a separate store beside its cluster.");
    }
    if situation.is_restored_member() && situation.yielded.is_none() {
        let drill = printed::command("keep --drill", &situation.dir);
        lines.push(format!(
            "Without a peer listener, it waits. To serve it alone for a drill, run `{drill}` first."
        ));
    }
    lines
}

fn instructions_in_place_of_etcd(server: &EtcdInstallation) -> Vec<String> {
    let mut lines = vec![format!("Start {}:", server.describe())];
    lines.extend(indented(match server.starter {
        // After the starts that have failed, the kubelet would wait for minutes before the next one.
        Starter::Kubelet { is_stopped: false } => vec!["sudo systemctl restart kubelet".to_owned()],
        _ => server.start_commands(None),
    }));
    lines.push("On a new machine, run `sudo bramblectl backup setup URL` again once it serves.".to_owned());
    lines
}

/// Reads the directory. The member's peer URLs are those of its settings, of its last start, or of its restore.
fn inspect(dir: &Path, context: Context) -> Result<Situation, Failure> {
    let mut situation = Situation::of_directory(&RealDisk, dir)?;

    let configured =
        service_of(dir, context).and_then(|service| service.value("initial-advertise-peer-urls"));
    let candidates = [
        configured.iter().flat_map(|urls| urls.split(',')).map(|url| url.trim().to_owned()).collect(),
        situation.cluster.own_urls.clone(),
        situation.former.own_urls.clone(),
        CardPlan::read(&RealDisk, dir)?
            .and_then(|plan| plan.own)
            .map(|own| own.peer_urls)
            .unwrap_or_default(),
    ];
    situation.own_urls =
        candidates.into_iter().find(|urls: &Vec<String>| !urls.is_empty()).unwrap_or_default();
    Ok(situation)
}

fn service_of(dir: &Path, context: Context) -> Option<&'static ServiceSettings> {
    LocalSetup::of_dir(dir.to_owned(), context).service()
}
