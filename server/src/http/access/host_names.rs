//! Tells the host names that a stranger can point at this machine from those that only the local network resolves.
use std::net::IpAddr;

/// Domains in which nobody can register a name.
const PRIVATE_DOMAINS: [&str; 12] = [
    // Reserved by RFC 6761, RFC 6762, RFC 8375 and ICANN.
    "localhost",
    "local",
    "home.arpa",
    "internal",
    // Customary on routers and in offices. Appendix G of RFC 6762 lists most of them.
    "lan",
    "home",
    "corp",
    "intranet",
    "private",
    "localdomain",
    // Kubernetes' `SERVICE.NAMESPACE.svc` and `SERVICE.default`.
    "svc",
    "default",
];

/// Returns whether a web site on the internet can have this host name. An unknown top-level domain counts as public,
/// because new ones are added.
pub(super) fn may_be_public(host: &str) -> bool {
    let name = canonical(host);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    match name.rsplit_once('.') {
        Some((_, last_label)) => !is_address && may_be_top_level(last_label) && !is_in_private_domain(&name),
        // Only the local network completes a name without a dot. HTTP/1.0 needs no name at all.
        None => false,
    }
}

/// Returns the name as DNS compares it: in lower case, and without a final dot.
pub(super) fn canonical(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Top-level domains consist of letters, or are in Punycode. `kube-system` and Compose's `shop_default` cannot be one.
fn may_be_top_level(label: &str) -> bool {
    label.starts_with("xn--") || !label.contains(|letter| matches!(letter, '0'..='9' | '-' | '_'))
}

fn is_in_private_domain(name: &str) -> bool {
    let dotted = format!(".{name}");
    PRIVATE_DOMAINS.iter().any(|domain| dotted.ends_with(&format!(".{domain}")))
}
