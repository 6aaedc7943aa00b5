//! What Kubernetes gives to only one object, and the tables from which the API server gives out the addresses of Services.
use std::fmt;
use std::net::IpAddr;

use bramble_core::types::{KeyRange, LeaseId};

use super::layout::{ObjectKey, SERVICES};
use super::object::{FieldPath, StoredObject};
use super::rewrite::with_offsets_taken;
use super::root::KeyRoot;
use crate::cli::report::{Failure, printable};
use crate::client::session::Session;
use crate::commands::undo::cluster_keys::{ClusterKeys, GuardedPut, GuardedWriter};

const CLUSTER_IPS: [FieldPath; 2] = ["spec.clusterIP", "spec.clusterIPs"];
const NODE_PORTS: [FieldPath; 2] = ["spec.ports.nodePort", "spec.healthCheckNodePort"];
const POD_NETWORKS: [FieldPath; 2] = ["spec.podCIDR", "spec.podCIDRs"];
const DEVICES: FieldPath = "status.allocation.devices.results";
/// Since Kubernetes 1.33, an address is taken by an IPAddress object, which the API server creates when it sees the Service.
const TABLES: [&str; 3] = ["servicenodeports", "serviceips", "secondaryserviceips"];
const TABLE_RANGE: FieldPath = "range";
/// The API server accepts no larger range.
const TABLE_BITS_MAX: u128 = 1 << 20;
const ATTEMPTS: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Allocation {
    ClusterIp(IpAddr),
    NodePort(u16),
    /// A Node's range of addresses for Pods.
    PodNetwork(String),
    /// `DRIVER/POOL/DEVICE`, of a ResourceClaim.
    Device(String),
}

impl Allocation {
    pub(super) fn all_of(name: ObjectKey, object: &StoredObject) -> Vec<Allocation> {
        let all = |paths: [FieldPath; 2]| paths.into_iter().flat_map(|path| object.all(path));
        match name.resource {
            SERVICES => {
                // A headless Service has the cluster IP "None".
                let ips = all(CLUSTER_IPS).filter_map(|ip| ip.parse().ok()).map(Allocation::ClusterIp);
                ips.chain(all(NODE_PORTS).filter_map(|port| port.parse().ok()).map(Allocation::NodePort))
                    .collect()
            }
            "minions" => all(POD_NETWORKS).map(Allocation::PodNetwork).collect(),
            "resourceclaims" => object.parts(DEVICES).iter().filter_map(Allocation::of_device).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns `None` for a share of a device.
    fn of_device(result: &StoredObject) -> Option<Allocation> {
        let names = [result.first("driver")?, result.first("pool")?, result.first("device")?];
        result.first("shareID").is_none().then(|| Allocation::Device(names.join("/")))
    }

    /// Says how the object gets another allocation.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Allocation::ClusterIp(_) | Allocation::NodePort(_) => "give the Service a new address",
            Allocation::PodNetwork(_) => {
                "restart the Node's kubelet, which registers it again with a new network"
            }
            Allocation::Device(_) => "create the claim again",
        }
    }

    /// Returns the offset of this allocation in a table of the ports `FIRST-LAST`, or of the addresses in
    /// `NETWORK/BITS` after the first.
    fn offset_in(&self, range: &str) -> Option<usize> {
        let (offset, size) = match *self {
            Allocation::PodNetwork(_) | Allocation::Device(_) => return None,
            Allocation::NodePort(port) => {
                let (first, last) = range.split_once('-')?;
                let first: u128 = first.parse().ok()?;
                (u128::from(port).checked_sub(first)?, (last.parse::<u128>().ok()? + 1).checked_sub(first)?)
            }
            Allocation::ClusterIp(ip) => {
                let (network, bits) = range.split_once('/')?;
                let host_bits = if ip.is_ipv4() { 32_u32 } else { 128 }.checked_sub(bits.parse().ok()?)?;
                let offset = integer_of(ip).checked_sub(integer_of(network.parse().ok()?))?.checked_sub(1)?;
                (offset, 1_u128.checked_shl(host_bits)? - 1)
            }
        };
        (offset < size.min(TABLE_BITS_MAX)).then_some(offset as usize)
    }
}

fn integer_of(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

impl fmt::Display for Allocation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Allocation::ClusterIp(ip) => write!(out, "cluster IP {ip}"),
            Allocation::NodePort(port) => write!(out, "node port {port}"),
            Allocation::PodNetwork(network) => write!(out, "pod network {}", printable(network.as_bytes())),
            Allocation::Device(name) => write!(out, "device {}", printable(name.as_bytes())),
        }
    }
}

/// Marks addresses as taken. The API server would notice a restored Service only minutes later.
pub(crate) async fn reserve(
    session: &Session,
    root: &KeyRoot,
    addresses: &[Allocation],
) -> Result<(), Failure> {
    if !addresses.is_empty() {
        for table in TABLES {
            reserve_in(session, &root.key("ranges", table), addresses).await?;
        }
    }
    Ok(())
}

async fn reserve_in(session: &Session, key: &str, addresses: &[Allocation]) -> Result<(), Failure> {
    for _ in 0..ATTEMPTS {
        let Some(table) = ClusterKeys::of(session, &KeyRange::of_key(key)).next().await? else {
            return Ok(());
        };
        let range = StoredObject::decode(&table.value).first(TABLE_RANGE).unwrap_or_default();
        let offsets: Vec<usize> = addresses.iter().filter_map(|address| address.offset_in(&range)).collect();
        let taken = with_offsets_taken(&table.value, &offsets).filter(|taken| *taken != table.value);
        let Some(taken) = taken.filter(|_| !offsets.is_empty()) else { return Ok(()) };

        let mut writer = GuardedWriter::new(session);
        let put = GuardedPut {
            key: table.key,
            value: taken.into(),
            lease: LeaseId::NONE,
            seen: table.mod_revision,
        };
        writer.put(put).await?;
        if !writer.finish().await?.is_empty() {
            return Ok(());
        }
    }
    Err(Failure::new(format!(
        "{key} keeps changing, so the addresses of Services cannot be reserved; run the command again"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_place_only_in_its_own_table() {
        let ip = |text: &str| Allocation::ClusterIp(text.parse().expect("an address"));
        for (address, range, offset) in [
            (Allocation::NodePort(30_000), "30000-32767", Some(0)),
            (Allocation::NodePort(32_767), "30000-32767", Some(2767)),
            (Allocation::NodePort(32_768), "30000-32767", None),
            (Allocation::NodePort(30_000), "10.43.0.0/16", None),
            (ip("10.43.1.1"), "10.43.0.0/16", Some(256)),
            (ip("10.44.0.1"), "10.43.0.0/16", None),
            (ip("10.43.0.1"), "", None),
            (ip("fd00::a"), "fd00::/112", Some(9)),
            (ip("fd00::a"), "10.43.0.0/16", None),
        ] {
            assert_eq!(address.offset_in(range), offset, "{address} in {range}");
        }
    }
}
