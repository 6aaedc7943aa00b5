//! Removes from an answer what differs between any two servers: ids, ports, terms, times and the ids of
//! leases.
use bramble_tests::process::Server;

/// After these words comes a time or a term, up to the end of the field.
const OWN: &[&str] = &[
    "\"raft_term\":",
    "\"RaftTerm\" : ",
    "raft_term: ",
    "took = ",
    "took ",
    "\"took\":",
    "\"Took\" : ",
    "remaining(",
    "\"ttl\":",
    "\"TTL\" : ",
    " ttl: ",
];

/// The number of hexadecimal digits at the end of a key that form the id of a lease.
const LEASE_DIGITS: std::ops::RangeInclusive<usize> = 12..=16;

/// The values that only one server has.
pub struct Mask {
    /// The member's id.
    pub member: u64,
    /// The lease granted last, as printed.
    pub lease: String,
    cluster: u64,
    leases: Vec<String>,
    ports: (u16, u16),
    columns: bool,
}

impl Mask {
    /// Creates a mask with the server's addresses.
    pub fn new(server: &Server) -> Mask {
        Mask {
            member: 0,
            lease: String::new(),
            cluster: 0,
            leases: Vec::new(),
            ports: server.ports,
            columns: false,
        }
    }

    /// Keeps the column widths of tables.
    pub fn with_columns(self) -> Mask {
        Mask { columns: true, ..self }
    }

    /// Reads the server's ids from a JSON answer.
    pub fn learn_ids(&mut self, answer: &str) {
        self.cluster = number_after(answer, "\"cluster_id\":");
        self.member = number_after(answer, "\"member_id\":");
    }

    /// Reads the id of a lease from the answer to its grant, in the format `simple` or `fields`, or the id of
    /// a member from the answer to `member add`.
    pub fn learn(&mut self, words: &[String], answer: &str) {
        let [noun, verb, ..] = words else { return };
        match (noun.as_str(), verb.as_str()) {
            ("lease", "grant") => self.learn_lease(answer),
            ("member", "add") => {
                if let Some(rest) = answer.strip_prefix("Member ") {
                    self.lease = rest.trim_start().split(' ').next().unwrap_or_default().to_string();
                    self.leases.push(self.lease.clone());
                }
            }
            _ => {}
        }
    }

    fn learn_lease(&mut self, answer: &str) {
        if let Some(rest) = answer.strip_prefix("lease ") {
            self.lease = rest.split(' ').next().unwrap_or_default().to_string();
            self.leases.push(self.lease.clone());
        } else if answer.contains("\"ID\" : ") {
            let id = number_after(answer, "\"ID\" : ");
            self.leases.push(format!("{id:016x}"));
        }
    }

    /// Removes this server's own values from a text.
    pub fn take_out(&self, text: &str) -> String {
        let mut text = text.to_string();
        for (id, name) in [(self.cluster, "CLUSTER"), (self.member, "MEMBER")] {
            text = text.replace(&id.to_string(), name).replace(&format!("{id:x}"), name);
        }

        let (client, peer) = self.ports;
        text = text.replace(&format!("127.0.0.1:{client}"), "SERVER");
        text = text.replace(&format!("127.0.0.1:{peer}"), "PEER");
        for lease in &self.leases {
            let decimal = u64::from_str_radix(lease, 16).unwrap_or_default().to_string();
            text = text.replace(lease, "LEASE").replace(&decimal, "LEASE");
        }

        // An id with fewer than sixteen digits is padded with spaces.
        for name in ["LEASE", "MEMBER", "CLUSTER"] {
            while let Some(at) = text.find(&format!("  {name}")) {
                text.remove(at);
            }
        }

        for before in OWN {
            text = mask_after(&text, before);
        }
        let squeezed = |line: &str| if self.columns { line.to_string() } else { squeezed(line) };
        text.lines().map(|line| pickled(&squeezed(line)) + "\n").collect()
    }
}

/// Removes the padding of columns, which depends on the length of ids. Tables are plain lines up to etcdctl
/// 3.6 and have borders from 3.7 on.
fn squeezed(line: &str) -> String {
    if line.starts_with(['|', '+', '│', '┌', '├', '└']) {
        line.replace(['-', '─'], "").split_whitespace().collect::<Vec<_>>().join(" ")
    } else {
        line.to_string()
    }
}

/// Changes `name/694d…` to `name/LEASE`.
fn pickled(line: &str) -> String {
    match line.rsplit_once('/') {
        Some((name, digits))
            if LEASE_DIGITS.contains(&digits.len())
                && digits.chars().all(|letter| letter.is_ascii_hexdigit()) =>
        {
            format!("{name}/LEASE")
        }
        _ => line.to_string(),
    }
}

fn mask_after(text: &str, before: &str) -> String {
    let mut parts = text.split(before);
    let mut masked = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let end = part.find([',', '}', ')', '\n', ' ']).unwrap_or(part.len());
        masked.push_str(before);
        masked.push('#');
        masked.push_str(&part[end..]);
    }
    masked
}

fn number_after(text: &str, before: &str) -> u64 {
    let from = text.find(before).expect("a number in the answer") + before.len();
    let digits: String = text[from..].chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("an id")
}
