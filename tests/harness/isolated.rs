//! Runs a test in a network namespace of its own, where it may use any port and change the network.

use crate::child;
use crate::networks::Networks;
use crate::tools;

/// Runs `test` in a new namespace. It has loopback, and the device `switch` with 10.77.0.100/24. Needs root.
pub fn isolated(test: impl AsyncFnOnce() + Send + 'static) {
    if !tools::require_namespaces() {
        return;
    }

    // Threads and processes inherit the namespace, so everything starts in this thread.
    let thread = std::thread::spawn(move || {
        // A bridge without a port has no carrier.
        let networks = Networks::create(1);
        networks.enter();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.expect("a runtime").block_on(test());
    });

    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Runs a command line of `ip` or `tc`. Call it only inside [`isolated`].
pub fn configure(line: &str) {
    let mut words = line.split(' ');
    let program = words.next().expect("a program");
    let output =
        child::command(program).args(words).output().expect("iproute2 (Debian: apt install iproute2)");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Makes packets to an address on the switch vanish, without an error for the sender.
pub fn blackhole(address: &str) {
    configure(&format!("ip neigh replace {address} lladdr 02:00:00:00:00:ff dev switch nud permanent"));
}
