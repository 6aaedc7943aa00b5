//! The `%` specifiers of a system service: `systemd.unit(5)`.
use std::fs;
use std::path::Path;

/// systemd knows these too, but they are of no use in a setting.
const UNSUPPORTED: &str = "aAbBdDfjJMoqsvwWyY";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SpecifierError {
    /// systemd ignores the setting.
    Invalid,
    Unsupported(char),
}

pub(super) fn resolve(text: &str, unit: &str, root: &Path) -> Result<String, SpecifierError> {
    let mut resolved = String::new();
    let mut letters = text.chars();

    while let Some(letter) = letters.next() {
        if letter != '%' {
            resolved.push(letter);
            continue;
        }
        match letters.next() {
            None | Some('%') => resolved.push('%'),
            Some(name) if name.is_ascii_alphanumeric() => resolved += &value(name, unit, root)?,
            Some(other) => resolved.extend(['%', other]),
        }
    }
    Ok(resolved)
}

fn value(name: char, unit: &str, root: &Path) -> Result<String, SpecifierError> {
    let fixed = match name {
        'm' => return Ok(first_line(&root.join("etc/machine-id"))),
        'H' => return Ok(host_name()),
        'l' => return Ok(host_name().split('.').next().unwrap_or_default().to_owned()),
        'n' => return Ok(format!("{unit}.service")),
        'N' | 'p' | 'P' => unit,
        'i' | 'I' => "",
        'C' => "/var/cache",
        'E' => "/etc",
        'L' => "/var/log",
        'S' => "/var/lib",
        't' => "/run",
        'T' => "/tmp",
        'V' => "/var/tmp",
        // These describe the service manager, not `User=`.
        'h' => "/root",
        'u' | 'g' => "root",
        'U' | 'G' => "0",
        _ if UNSUPPORTED.contains(name) => return Err(SpecifierError::Unsupported(name)),
        _ => return Err(SpecifierError::Invalid),
    };
    Ok(fixed.to_owned())
}

fn host_name() -> String {
    first_line(Path::new("/proc/sys/kernel/hostname"))
}

fn first_line(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default().lines().next().unwrap_or_default().to_owned()
}
