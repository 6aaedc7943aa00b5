//! Real clients: Bramble must look to them like etcd.

use bramble_tests::process::Setup;

mod background;
mod bramblectl;
mod bramblectl_manual;
mod bramblectl_words;
mod doctor_text;
mod etcd_names;
mod etcdctl;
mod full_store;
mod gateway;
mod go;
mod kubeadm_commands;
mod languages;
mod locks;
mod long_commands;
mod mask;
mod messages;
mod out_of_service;
mod page_relay;
mod patroni;
mod program;
mod script;
mod traffic;
mod usage;

/// Returns the server to compare with etcd: Bramble, or another etcd with `BRAMBLE_CLIENTS_SELF=1`. Any
/// difference between two etcds is a fault of the comparison.
fn ours() -> Setup {
    let itself = std::env::var("BRAMBLE_CLIENTS_SELF").is_ok_and(|value| value == "1");
    if itself { Setup::plain_etcd().expect("etcd is there to be compared with") } else { Setup::bramble() }
}
