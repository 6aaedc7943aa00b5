//! What Bramble knows about k3s. The tests have only stand-ins for it, so each assumption names the function of k3s that it
//! comes from, with its Go package, or the function of its `install.sh`.
//!
//! Advice never uninstalls k3s: the script from `create_uninstall` empties the whole data directory, with the local-path
//! volumes, also on a mounted disk.
pub(crate) mod agent;
pub(crate) mod cgroups;
mod cluster_wide;
pub(crate) mod config;
pub(crate) mod credentials;
pub(crate) mod datastore;
pub(crate) mod exchange;
pub(crate) mod findings;
pub(crate) mod installation;
pub(crate) mod link;
pub(crate) mod next_steps;
pub(crate) mod node_password;
pub(crate) mod tokens;

/// The service of a server (`setup_env`).
pub(crate) const UNIT: &str = "k3s";
pub(crate) const MANUAL: &str = "k3s.md in Bramble's manual";
pub(crate) const CONNECT: &str = "sudo bramblectl connect k3s";

/// Returns lines that the owner copies, set off from the text around them.
pub(crate) fn block(lines: &[String]) -> String {
    let indented: Vec<_> = lines.iter().map(|line| format!("  {line}\n")).collect();
    format!("\n\n{}", indented.concat())
}
