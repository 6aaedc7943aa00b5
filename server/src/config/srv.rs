//! Looks up SRV records using the name servers in `/etc/resolv.conf`. The standard library only resolves addresses.
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

const PORT: u16 = 53;
/// Timeout per query, and attempts per name server.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const ATTEMPTS: usize = 2;

/// Why a DNS query failed.
#[derive(Debug, thiserror::Error)]
enum DnsError {
    #[error("{0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Encode(#[from] simple_dns::SimpleDnsError),
    #[error("name server {0}: timed out after {ANSWER_WITHIN:?}")]
    Timeout(IpAddr),
    #[error("name server {0}: {1}")]
    Server(IpAddr, io::Error),
    #[error("no name server is configured")]
    NoServer,
}

/// A failed SRV lookup.
#[derive(Debug, thiserror::Error)]
#[error("lookup of {name} failed: {cause}")]
pub(super) struct SrvLookupError {
    name: String,
    cause: DnsError,
}

/// The system's name servers and search domains.
pub(super) struct Resolver {
    servers: Vec<IpAddr>,
    search: Vec<String>,
}

impl Resolver {
    pub(super) fn of_system() -> Resolver {
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let mut resolver = Resolver { servers: Vec::new(), search: Vec::new() };
        for mut words in text.lines().map(str::split_whitespace) {
            match words.next() {
                Some("nameserver") => {
                    resolver.servers.extend(words.next().and_then(|ip| ip.parse::<IpAddr>().ok()))
                }
                Some("search" | "domain") => resolver.search = words.map(str::to_owned).collect(),
                _ => {}
            }
        }

        if resolver.servers.is_empty() {
            resolver.servers.push(Ipv4Addr::LOCALHOST.into());
        }
        resolver
    }

    /// Returns the host and port of each record; empty if there are no records for the name, with or without a search
    /// domain.
    ///
    /// # Errors
    /// Fails if no name server returned a result.
    pub(super) fn lookup(&self, name: &str) -> Result<Vec<(String, u16)>, SrvLookupError> {
        let search = self.search.iter().filter(|_| !name.ends_with('.'));
        for name in [name.to_owned()].into_iter().chain(search.map(|domain| format!("{name}.{domain}"))) {
            let found = self.ask_any(&name).map_err(|cause| SrvLookupError { name, cause })?;
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    fn ask_any(&self, name: &str) -> Result<Vec<(String, u16)>, DnsError> {
        let id = getrandom::u32().map_err(DnsError::Random)? as u16;
        let name = Name::new(name)?;
        let mut query = Packet::new_query(id);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));

        let query = query.build_bytes_vec()?;
        let mut failure = DnsError::NoServer;
        for server in (0..ATTEMPTS).flat_map(|_| &self.servers) {
            match ask(SocketAddr::new(*server, PORT), &query).and_then(|answer| records(&answer)) {
                Ok(found) => return Ok(found),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    failure = DnsError::Timeout(*server);
                }
                Err(error) => failure = DnsError::Server(*server, error),
            }
        }
        Err(failure)
    }
}

/// Queries over UDP, and retries over TCP if the response was truncated.
fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.send(query)?;

    let mut answer = vec![0; usize::from(u16::MAX)];
    let deadline = Instant::now() + ANSWER_WITHIN;
    let length = loop {
        let left = deadline.checked_duration_since(Instant::now()).ok_or(io::ErrorKind::WouldBlock)?;
        socket.set_read_timeout(Some(left))?;
        let length = socket.recv(&mut answer)?;
        // A DNS response begins with the id of the query that it answers.
        if answer[..length].starts_with(&query[..2]) {
            break length;
        }
    };

    answer.truncate(length);
    if !simple_dns::header_buffer::has_flags(&answer, PacketFlag::TRUNCATION).map_err(io::Error::other)? {
        return Ok(answer);
    }

    let mut stream = TcpStream::connect_timeout(&server, ANSWER_WITHIN)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    answer.resize(u16::from_be_bytes(length).into(), 0);
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

fn records(answer: &[u8]) -> io::Result<Vec<(String, u16)>> {
    let answer = Packet::parse(answer).map_err(io::Error::other)?;
    if !matches!(answer.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("response code {:?}", answer.rcode())));
    }
    let found = answer.answers.iter().filter_map(|record| match &record.rdata {
        RData::SRV(srv) => Some((srv.target.to_string(), srv.port)),
        _ => None,
    });
    // The target `.` means that the service is not available.
    Ok(found.filter(|(host, _)| !host.is_empty()).collect())
}
