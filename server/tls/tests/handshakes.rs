//! Tests whole TLS handshakes with the kinds of certificates that users have.
//!
//! OpenSSL 3.0 made `files/`. `ca` has signed `server`, `p521` and `version1` (`openssl x509 -req` without extensions).
//! `alone` is a self-signed pair of `openssl req -x509`, with CA:TRUE. `revoked` is a list of version 1 with
//! `version1`. `rsa1024` is an authority with a weak key and has signed `of-rsa1024`; `alone` has signed `sha1` with
//! that hash. `private-ca`, `p384-ca` and `limited-ca`, which may only sign names below `.example`, have signed the
//! certificates without a key file. They are for the key of `server`, and for the name `n1.etcd` or `*.etcd`.
use std::path::PathBuf;
use std::sync::Arc;

use bramble_tls::{
    Authorities, Clients, Revoked, Servers, Unfit, certificates, certified, private_key, provider,
};
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection, SupportedProtocolVersion,
};

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/files").join(name)
}

fn file(name: &str) -> Vec<u8> {
    let path = path(name);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn pair(name: &str) -> CertifiedKey {
    let chain = certificates(&file(&format!("{name}.pem"))).expect("a certificate");
    let own = format!("{name}.key");
    let key = file(if path(&own).exists() { &own } else { "server.key" });
    certified(chain, &private_key(&key).expect("a key")).expect("a pair")
}

fn trusted(name: &str) -> Authorities {
    Authorities::of_pem(&file(&format!("{name}.pem"))).expect("authorities")
}

/// A server that requires client certificates, and a client.
struct Handshake<'a> {
    server: &'a str,
    client: &'a str,
    server_trusts: &'a str,
    client_trusts: &'a str,
    revoked: Revoked,
    version: &'static SupportedProtocolVersion,
}

impl Handshake<'_> {
    /// Runs the handshake, and returns the error if it fails.
    fn run(&self, name: &'static str) -> Result<(), rustls::Error> {
        let provider = Arc::new(provider());
        let clients = Clients::new(trusted(self.server_trusts), self.revoked.clone(), provider.clone());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[self.version])?
            .with_client_cert_verifier(Arc::new(clients.expect("somebody is trusted")))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair(self.server))));
        let servers = Servers::new(trusted(self.client_trusts), provider.clone());
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[self.version])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers.expect("somebody is trusted")))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair(self.client))));

        let name = ServerName::try_from(name).expect("a name");
        let mut client = Connection::from(ClientConnection::new(Arc::new(client), name)?);
        let mut server = Connection::from(ServerConnection::new(Arc::new(server))?);
        for _ in 0..10 {
            pass(&mut client, &mut server)?;
            pass(&mut server, &mut client)?;
        }
        assert!(!client.is_handshaking() && !server.is_handshaking(), "they are not done");
        Ok(())
    }
}

fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).expect("memory");
    }
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).expect("memory");
        to.process_new_packets()?;
    }
    Ok(())
}

const VERSIONS: [&SupportedProtocolVersion; 2] = [&rustls::version::TLS12, &rustls::version::TLS13];

#[test]
fn certificates_of_all_kinds_are_good_for_both_sides() {
    for version in VERSIONS {
        for (server, client, server_trusts, client_trusts) in [
            ("server", "server", "ca", "ca"),
            ("server", "version1", "ca", "ca"),
            ("server", "p521", "ca", "ca"),
            ("p521", "version1", "ca", "ca"),
            ("alone", "alone", "alone", "alone"),
            ("alone", "version1", "ca", "alone"),
        ] {
            let handshake = Handshake {
                server,
                client,
                server_trusts,
                client_trusts,
                revoked: Revoked::default(),
                version,
            };

            for name in ["localhost", "127.0.0.1"] {
                let result = handshake.run(name);
                assert!(result.is_ok(), "{server} and {client} with {version:?}: {result:?}");
            }
        }
    }
}

/// The verdicts are those of Go 1.26.
#[test]
fn private_certificates_are_judged_as_go_judges_them() {
    for version in VERSIONS {
        for (shown, trusts, is_accepted) in [
            ("wildcard", "private-ca", true),
            ("sha512", "private-ca", true),
            ("p384-sha512", "p384-ca", true),
            ("policies", "private-ca", true),
            ("below-policies", "private-ca", true),
            ("any-purpose", "private-ca", true),
            ("sha512", "sha512", true),
            ("policies", "p384-ca", false),
            ("other-purpose", "private-ca", false),
            ("unknown-critical", "private-ca", false),
            ("required-policy", "private-ca", false),
            ("beyond-limits", "limited-ca", false),
        ] {
            for (server, client, server_trusts, client_trusts, name) in
                [(shown, "server", "ca", trusts, "n1.etcd"), ("server", shown, trusts, "ca", "localhost")]
            {
                let revoked = Revoked::default();
                let handshake = Handshake { server, client, server_trusts, client_trusts, revoked, version };
                let result = handshake.run(name);
                assert_eq!(result.is_ok(), is_accepted, "{server} and {client} with {version:?}: {result:?}");
            }
        }
    }
}

#[test]
fn nobody_else_is_let_in() {
    let revoked = Revoked::of_pem(&file("revoked.pem")).expect("a list of version 1");
    let none = Revoked::default;
    for version in VERSIONS {
        for (what, server, client, server_trusts, client_trusts, revoked, name) in [
            ("a client of another authority", "server", "version1", "alone", "ca", none(), "localhost"),
            ("a client that is its own authority", "server", "alone", "ca", "ca", none(), "localhost"),
            ("a client that was revoked", "server", "version1", "ca", "ca", revoked.clone(), "localhost"),
            ("a server of another authority", "server", "server", "ca", "alone", none(), "localhost"),
            ("a server of another name", "alone", "alone", "alone", "alone", none(), "elsewhere.test"),
            ("a wildcard for two labels", "wildcard", "server", "ca", "private-ca", none(), "a.n1.etcd"),
            ("policies and another name", "policies", "server", "ca", "private-ca", none(), "n2.etcd"),
            ("policies and another address", "policies", "server", "ca", "private-ca", none(), "127.0.0.2"),
            ("a server without a name", "version1", "server", "ca", "ca", none(), "localhost"),
        ] {
            let handshake = Handshake { server, client, server_trusts, client_trusts, revoked, version };
            let refusal = handshake.run(name).expect_err(what).to_string();
            assert!(refusal.contains("invalid peer certificate"), "{what} with {version:?}: {refusal}");
        }
    }
}

#[test]
fn the_certificate_that_the_key_belongs_to_comes_first() {
    let text = [file("ca.pem"), file("server.pem")].concat();
    let chain = certificates(&text).expect("two");
    let key = private_key(&file("server.key")).expect("a key");
    let shown = certified(chain.clone(), &key).expect("a pair").cert;
    assert_eq!(shown, [chain[1].clone(), chain[0].clone()]);
    let other = private_key(&file("alone.key")).expect("a key");
    assert_eq!(certified(chain, &other).err(), Some(Unfit::Mismatch));
}

/// rustls says "bad signature" or "unknown issuer" of these.
#[test]
fn weak_authorities_and_signatures_are_named() {
    for (weak, trusts, reason) in [
        ("of-rsa1024", "rsa1024", "the CA that signed the peer's certificate has an RSA key of 1024 bits"),
        ("sha1", "alone", "the peer's certificate was signed with SHA-1"),
    ] {
        for (server, client, server_trusts, client_trusts) in
            [(weak, "server", "ca", trusts), ("server", weak, trusts, "ca")]
        {
            let version = VERSIONS[1];
            let handshake = Handshake {
                server,
                client,
                server_trusts,
                client_trusts,
                revoked: Revoked::default(),
                version,
            };
            let error = handshake.run("localhost").expect_err(weak).to_string();
            assert!(error.contains(reason), "{server} and {client}: {error}");
        }
    }
}
