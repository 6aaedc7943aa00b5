//! Tells whether figures from this machine come from real hardware, an emulation or a model.
use std::fmt;

use bramble_bench::machine::{Board, at, line_of};

use crate::location::Location;

/// Where figures come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A real machine with its disk.
    Board(String),
    /// Part of the machine is emulated, so times mean nothing.
    Emulation(String),
    /// The disk is simulated and delays requests as a model says.
    Model(String),
}

impl Kind {
    /// Returns the kind as one word.
    pub fn word(&self) -> &'static str {
        match self {
            Kind::Board(_) => "board",
            Kind::Emulation(_) => "emulation",
            Kind::Model(_) => "model",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Kind::Board(which) | Kind::Emulation(which) | Kind::Model(which)) = self;
        write!(f, "{}: {which}", self.word())
    }
}

/// Returns where figures come from. `through` is the emulator that runs the programs, if any.
pub fn kind(board: &Board, location: &Location, through: &[String]) -> Kind {
    if let Some(emulator) = through.first() {
        return Kind::Emulation(format!("the programs run under {emulator}"));
    }
    let file = location.facts.get("file behind it").map_or("", String::as_str);
    let hypervisor = at("/sys/hypervisor/type").or_else(|| at("/sys/class/dmi/id/sys_vendor"));
    let card = location.facts.get("card name").map_or("", String::as_str);
    let seen = Seen { model: &board.model, cpuinfo: &board.cpuinfo, hypervisor, card, file };
    seen.kind(std::env::consts::ARCH)
}

/// The signs of an emulation.
struct Seen<'a> {
    model: &'a str,
    cpuinfo: &'a str,
    hypervisor: Option<String>,
    card: &'a str,
    /// The file behind a loop device.
    file: &'a str,
}

impl Seen<'_> {
    fn kind(&self, built_for: &str) -> Kind {
        let arm = built_for == "aarch64" || built_for == "arm";
        let vendor = self.hypervisor.as_deref().unwrap_or("");
        let emulation = |why: &str| Kind::Emulation(why.to_owned());

        // An emulator for single programs, such as qemu-user, shows them the /proc/cpuinfo of the host.
        if arm && !self.cpuinfo.contains("CPU implementer") {
            return emulation("the CPU does not match this program's architecture");
        }
        if self.file.contains("/cardsim-") {
            return Kind::Model("the card is simulated by cardsim".to_owned());
        }

        let virtual_vendors = ["QEMU", "xen", "VMware", "innotek", "Amazon", "Google"];
        if self.card.starts_with("QEMU") || virtual_vendors.iter().any(|name| vendor.contains(name)) {
            return emulation("the machine is virtual");
        }

        let flags = line_of(self.cpuinfo, "flags").unwrap_or_default();
        if self.model.contains("dummy-virt") || flags.split(' ').any(|flag| flag == "hypervisor") {
            return emulation("the machine is virtual");
        }
        if !self.file.is_empty() {
            return emulation("the disk is a file-backed loop device");
        }
        Kind::Board(self.model.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARM: &str = "processor\t: 0\nCPU implementer\t: 0x41\nCPU part\t: 0xd08\nRevision\t: c03114\n";
    const PI: Seen<'_> = Seen {
        model: "Raspberry Pi 4 Model B Rev 1.4",
        cpuinfo: ARM,
        hypervisor: None,
        card: "SD64G",
        file: "",
    };

    #[test]
    fn only_a_board_is_called_one() {
        assert_eq!(PI.kind("aarch64").to_string(), "board: Raspberry Pi 4 Model B Rev 1.4");
        let pc = "model name : x\nflags : fpu sse2\n";
        let below = Seen { cpuinfo: pc, ..PI };
        assert_eq!(below.kind("aarch64").word(), "emulation");
        assert_eq!(below.kind("x86_64").word(), "board");

        let guest = Seen { cpuinfo: "flags : fpu hypervisor sse2\n", ..PI };
        assert_eq!(guest.kind("x86_64").word(), "emulation");
        assert_eq!(Seen { card: "QEMU!", ..PI }.kind("aarch64").word(), "emulation");
        assert_eq!(Seen { model: "linux,dummy-virt", ..PI }.kind("aarch64").word(), "emulation");
        assert_eq!(Seen { hypervisor: Some("QEMU".into()), ..PI }.kind("aarch64").word(), "emulation");

        let card = "/tmp/cardsim-7-x/fuse/card";
        assert_eq!(Seen { file: card, ..PI }.kind("aarch64").word(), "model");
        assert_eq!(Seen { file: card, ..guest }.kind("x86_64").word(), "model");
        assert_eq!(Seen { file: "/var/tmp/image", ..PI }.kind("aarch64").word(), "emulation");
    }
}
