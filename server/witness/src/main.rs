//! `bramble-witness`: the third vote for Bramble clusters of two members.
use std::error::Error;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bramble_witness::{
    Directory, DirectoryError, Listed, PORT, WitnessRecord, parse_address, parse_address_or, serve,
};
use clap::{Parser, Subcommand};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

/// How long an invitation is valid.
const INVITATION_TTL: Duration = Duration::from_secs(3600);
/// The maximum number of records that are read or written at the same time.
const DISK_THREADS: usize = 8;
/// How often, 100 ms apart, a command looks for a server that has just been started.
const OPEN_ATTEMPTS: u32 = 20;

/// The third vote for Bramble clusters of two members. It stores no keys or values.
///
/// Never restore its data directory, or the disk or virtual machine that holds it, from a backup or snapshot.
#[derive(Parser)]
#[command(name = "bramble-witness", version, long_version = bramble_commit::version!())]
struct CommandLine {
    /// The data directory, on storage that survives a power loss
    #[arg(long, env = "BRAMBLE_WITNESS_DATA_DIR", global = true, default_value = "/var/lib/bramble-witness")]
    data_dir: PathBuf,
    /// The address to listen at: HOST:PORT, HOST or :PORT
    #[arg(long, env = "BRAMBLE_WITNESS_LISTEN", default_value_t = format!("0.0.0.0:{PORT}"))]
    listen: String,
    #[command(subcommand)]
    command: Option<WitnessCommand>,
}

#[derive(Subcommand)]
enum WitnessCommand {
    /// Prints the command that adds this witness to one cluster; it is valid for an hour
    Invite {
        /// The address at which the members reach this machine; default: where the witness listens
        #[arg(long)]
        address: Option<String>,
    },
    /// Lists the records, one per cluster
    List,
    /// Deletes a record; its cluster loses the witness's vote
    Forget {
        /// The id of the record, from `list`
        record: String,
    },
}

type MainResult = Result<(), Box<dyn Error>>;

fn main() -> ExitCode {
    let CommandLine { data_dir, listen, command } = CommandLine::parse();
    let outcome = match command {
        None => run(&data_dir, &listen),
        Some(WitnessCommand::Invite { address }) => invite(&data_dir, address.as_deref()),
        Some(WitnessCommand::List) => list(&data_dir),
        Some(WitnessCommand::Forget { record }) => forget(&data_dir, &record),
    };

    outcome.map_or_else(
        |error| {
            log(&format!("Error: {error}"));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// A closed standard error must not stop the witness.
fn log(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

fn run(data_dir: &Path, listen: &str) -> MainResult {
    let is_port = listen.trim_start_matches(':').parse::<u16>().is_ok() && !listen.starts_with("::");
    let listen =
        if is_port { format!("0.0.0.0:{}", listen.trim_start_matches(':')) } else { parse_address(listen)? };
    let listener = listen.to_socket_addrs().and_then(|addresses| TcpListener::bind(addresses.as_slice()));
    let listener =
        listener.map_err(|error| format!("cannot listen at {listen}: {error}; change --listen"))?;
    listener.set_nonblocking(true)?;

    let address = listener.local_addr()?;
    let directory = Directory::lock(data_dir, address)?;
    let records = directory.list()?;
    for Listed { id, record, .. } in &records {
        if let Err(denial) = record {
            log(&format!("record {id:016x} is not used: {denial}; add the witness to that cluster again"));
        }
    }

    // Failure is harmless: the listener stays below the limit that applies.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.max_blocking_threads(DISK_THREADS).enable_all().build()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        log(&format!("listening at {address}; records: {}", records.len()));
        tokio::select! {
            error = serve(directory, listener, log) => Err(error.into()),
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    })
}

fn open(data_dir: &Path) -> Result<Directory, DirectoryError> {
    for _ in 0..OPEN_ATTEMPTS {
        match Directory::open(data_dir) {
            Err(DirectoryError::Unused(_)) => std::thread::sleep(Duration::from_millis(100)),
            opened => return opened,
        }
    }
    Directory::open(data_dir)
}

fn invite(data_dir: &Path, address: Option<&str>) -> MainResult {
    let directory = open(data_dir)?;
    let address = match (address, directory.address()?) {
        (Some(address), listen) => parse_address_or(address, listen.port())?,
        (None, listen) if listen.ip().is_unspecified() => {
            let ip = default_route_ip()
                .map_err(|_| "cannot tell this machine's address; name it with --address")?;
            SocketAddr::new(ip, listen.port()).to_string()
        }
        (None, listen) => listen.to_string(),
    };

    // A shell would expand the brackets of an IPv6 address.
    let quote = if address.contains('[') { "'" } else { "" };
    let token = directory.invite(INVITATION_TTL)?;
    Ok(writeln!(io::stdout(), "bramblectl witness add {quote}{address}{quote} --token {token}")?)
}

/// Returns the address of the interface with the default route. Connecting a UDP socket sends no packet.
fn default_route_ip() -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((Ipv4Addr::new(203, 0, 113, 1), PORT))?;
    Ok(socket.local_addr()?.ip())
}

fn list(data_dir: &Path) -> MainResult {
    let mut text = format!("{:16}  {:16}  STATE\n", "RECORD", "CLUSTER");
    for Listed { id, cluster, record } in open(data_dir)?.list()? {
        let state = match record {
            Ok(WitnessRecord { promise: None, .. }) => "idle".to_owned(),
            Ok(WitnessRecord { promise: Some(promise), .. }) => {
                format!("member {:x} holds the promise", promise.holder)
            }
            Err(denial) => format!("not used: {denial}"),
        };
        text += &format!("{id:016x}  {cluster:<16x}  {state}\n");
    }

    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

fn forget(data_dir: &Path, record: &str) -> MainResult {
    let directory = open(data_dir)?;
    let id = u64::from_str_radix(record.trim(), 16).ok();
    let listed = directory.list()?.into_iter().find(|listed| Some(listed.id) == id);
    let listed = listed
        .ok_or_else(|| format!("there is no record {record:?}; `bramble-witness list` shows the ids"))?;
    Ok(directory.forget(listed.id)?)
}
