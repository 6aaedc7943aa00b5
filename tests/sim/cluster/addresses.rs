//! Which machine is behind a peer URL. Machines move to other URLs, and name resolution may be slow or stale.
use std::collections::BTreeMap;
use std::time::Duration;

/// See the module. Times count from the beginning of the world.
#[derive(Default)]
pub struct Addresses {
    /// The URLs of the machines that have moved.
    moved: BTreeMap<usize, String>,
    moves: u64,
    /// Names that resolve to another machine, or to none, and until when.
    stale: BTreeMap<String, (Option<usize>, Duration)>,
    /// How long a look-up takes.
    pub lookup: Duration,
    /// The connections, by the run of the member that dialled and the URL.
    connections: BTreeMap<(u64, String), Connection>,
}

/// A connection that is open, or will be when its look-up has ended.
#[derive(Clone, Copy)]
pub struct Connection {
    pub to: Option<usize>,
    pub ready_at: Duration,
}

impl Addresses {
    /// Returns the peer URL of a machine.
    pub fn url(&self, machine: usize) -> String {
        self.moved.get(&machine).cloned().unwrap_or_else(|| format!("http://m{machine}:2380"))
    }

    /// Returns the machine that has this URL now.
    pub fn owner(&self, url: &str) -> Option<usize> {
        let first = || url.strip_prefix("http://m")?.strip_suffix(":2380")?.parse().ok();
        let moved = self.moved.iter().find(|(_, has)| *has == url).map(|(machine, _)| *machine);
        moved.or_else(|| first().filter(|machine| !self.moved.contains_key(machine)))
    }

    /// Gives a machine a URL that nobody has had.
    pub fn renumber(&mut self, machine: usize) {
        self.moves += 1;
        self.moved.insert(machine, format!("http://new{}:2380", self.moves));
        self.connections.retain(|_, connection| connection.to != Some(machine));
    }

    /// Gives each of these machines the URL of the next one.
    pub fn rotate(&mut self, machines: &[usize]) {
        let urls: Vec<String> = machines.iter().map(|machine| self.url(*machine)).collect();
        self.moved.extend(machines.iter().copied().zip(urls.into_iter().cycle().skip(1)));
        self.connections.retain(|_, connection| connection.to.is_none_or(|to| !machines.contains(&to)));
    }

    /// Lets the name of a machine resolve to another one, or to none.
    pub fn make_stale(&mut self, machine: usize, to: Option<usize>, until: Duration) {
        self.stale.insert(self.url(machine), (to, until));
        self.connections.retain(|_, connection| connection.to != Some(machine));
    }

    /// Lets the name of a machine resolve correctly, and ends the look-ups and connections that lead elsewhere.
    pub fn refresh(&mut self, machine: usize) {
        let url = self.url(machine);
        self.stale.remove(&url);
        self.connections.retain(|(_, dialled), connection| *dialled != url || connection.to == Some(machine));
    }

    /// Lets all names resolve correctly and at once.
    pub fn mend(&mut self) {
        self.stale = BTreeMap::new();
        self.connections = BTreeMap::new();
        self.lookup = Duration::ZERO;
    }

    /// Returns the connection of a member to a URL, and looks the name up if there is none.
    pub fn dial(&mut self, life: u64, url: &str, now: Duration) -> Connection {
        let stale = self.stale.get(url).filter(|(_, until)| now < *until);
        let new =
            Connection { to: stale.map_or(self.owner(url), |(to, _)| *to), ready_at: now + self.lookup };
        *self.connections.entry((life, url.to_owned())).or_insert(new)
    }

    /// Ends a connection that failed or reached another member, as the real network does.
    pub fn hang_up(&mut self, life: u64, url: &str, now: Duration) {
        let key = (life, url.to_owned());
        if self.connections.get(&key).is_some_and(|connection| connection.ready_at <= now) {
            self.connections.remove(&key);
        }
    }
}
