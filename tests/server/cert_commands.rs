//! What `zraft cert` does to a CA's directory. No node runs: the library's verifier judges the files.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use zraft::transport::issue::CertificateAuthority;
use zraft::transport::{Credentials, TlsFiles};

/// A working directory, with the CA in `certs`.
struct Dir(tempfile::TempDir);

impl Dir {
    fn new() -> Self {
        let dir = Self(tempfile::tempdir().unwrap());
        dir.run("ca");
        dir
    }

    /// Has a CA from another tool, which ends in this year.
    fn with_foreign_ca(end: i32, is_root: bool) -> Self {
        let params = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = date_time_ymd(end, 1, 1);
            params
        };
        let (key, root) = (KeyPair::generate().unwrap(), Issuer::new(params("Root"), KeyPair::generate().unwrap()));
        let ca = if is_root { params("Company").self_signed(&key) } else { params("Company").signed_by(&key, &root) };

        let dir = Self(tempfile::tempdir().unwrap());
        fs::create_dir(dir.path("")).unwrap();
        dir.write("ca.pem", &ca.unwrap().pem());
        dir.write("ca-key.pem", &key.serialize_pem());
        dir
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join("certs").join(file)
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    /// The contents of the files in a subdirectory.
    fn read_all(&self, dir: &str) -> String {
        self.path(dir).read_dir().unwrap().map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap()).collect()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
        command.arg("cert").args(line.split(' ')).current_dir(self.0.path()).env_remove("ZRAFT_CERTS");
        command
    }

    /// Returns all that the command has printed.
    fn exits(&self, code: i32, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {said}");
        said
    }

    fn run(&self, line: &str) -> String {
        self.exits(0, line)
    }

    /// Issues a client's certificate without keeping a copy, as version 0.4.0 did.
    fn issue_untracked(&self, name: &str) {
        let ca = CertificateAuthority::load(&self.read("ca.pem"), &self.read("ca-key.pem")).unwrap();
        let issued = ca.issue_client(name, 365).unwrap();
        self.write(&format!("{name}.pem"), &issued.cert_pem);
        self.write(&format!("{name}-key.pem"), &issued.key_pem);
    }

    /// Copies a certificate and its key out of the directory, as its owner does.
    fn take(&self, name: &str) -> Held {
        Held { cert: self.read(&format!("{name}.pem")), key: self.read(&format!("{name}-key.pem")) }
    }

    /// Whether a process with the directory's CAs and lists accepts a certificate.
    fn accepts(&self, held: &Held) -> bool {
        let (cert, key) = (self.0.path().join("held.pem"), self.0.path().join("held-key.pem"));
        fs::write(&cert, &held.cert).unwrap();
        fs::write(&key, &held.key).unwrap();
        let crl = Some(self.path("crl.pem")).filter(|crl| crl.exists());
        let credentials = Credentials::load(&TlsFiles { ca: self.path("ca.pem"), cert, key, crl }).unwrap();
        credentials.objection(SystemTime::now()).is_none()
    }
}

struct Held {
    cert: String,
    key: String,
}

#[track_caller]
fn assert_says(said: &str, expected: &str) {
    assert!(said.contains(expected), "{said}");
}

fn with_first<T>(pem: &str, read: impl Fn(&x509_parser::certificate::X509Certificate<'_>) -> T) -> T {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
    read(&pem.parse_x509().unwrap())
}

#[test]
fn a_renewal_says_if_it_outlasts_a_short_lived_certificate() {
    let dir = Dir::new();
    dir.run("client ann --days 7");
    assert_says(&dir.run("client ann --replace"), "add --days 7");
    assert!(!dir.run("client ann --replace").contains("--days"));
}

#[test]
fn a_name_is_revoked_with_all_its_certificates_of_all_cas() {
    let dir = Dir::new();
    dir.run("client bob");
    let mut held = Vec::new();
    for line in ["client alice --admin", "client alice --replace", "ca --replace", "client alice --replace"] {
        dir.run(line);
        held.push(dir.take("alice"));
    }
    assert!(held.iter().all(|held| dir.accepts(held)));

    let said = dir.run("revoke alice");
    assert!(!said.contains("warning"), "{said}");
    assert!(held.iter().all(|held| !dir.accepts(held)));
    assert!(dir.accepts(&dir.take("bob")));
    assert!(!dir.read_all("issued").contains("KEY-----"));
    assert_says(&dir.exits(2, "revoke alise"), "knows no certificate");
}

#[test]
fn revoking_a_file_names_the_other_certificates_of_its_owner() {
    let dir = Dir::new();
    dir.run("client alice");
    let first = dir.take("alice");
    dir.run("client alice --replace");

    let said = dir.run("revoke certs/alice.pem");
    assert_says(&said, "`zraft cert revoke alice`");
    assert!(dir.accepts(&first) && !dir.accepts(&dir.take("alice")));

    let copy = said.split([' ', ',']).find(|word| word.starts_with("certs/issued/")).unwrap();
    assert!(!dir.run(&format!("revoke {copy}")).contains("warning"));
    assert!(!dir.accepts(&first));
    assert_says(&dir.exits(2, "revoke certs/ca.pem"), "`zraft cert ca --replace`");
}

#[test]
fn revoking_a_serial_spares_a_renewed_certificate() {
    let dir = Dir::new();
    dir.run("client alice");
    let first = dir.take("alice");
    dir.run("client alice --replace");

    let said = dir.run(&format!("revoke {}", with_first(&first.cert, |it| it.raw_serial_as_string())));
    assert_says(&said, "`zraft cert revoke alice`");
    assert!(!dir.accepts(&first) && dir.accepts(&dir.take("alice")));
}

#[test]
fn revoking_says_what_it_cannot_know() {
    let dir = Dir::new();
    dir.issue_untracked("alice");
    let lost = dir.take("alice");
    dir.issue_untracked("alice");
    let overwritten = dir.take("alice");
    dir.run("client alice --replace");

    assert_says(&dir.run("revoke alice"), "does not know");
    assert!(dir.accepts(&lost) && !dir.accepts(&overwritten));
    dir.run(&format!("revoke {}", with_first(&lost.cert, |it| it.raw_serial_as_string())));
    assert!(!dir.accepts(&lost));

    dir.run("issuer");
    assert_says(&dir.exits(2, "revoke db:7400"), "`zraft cert issuer --replace`");
    dir.run("node db:7400");
    assert_says(&dir.run("revoke db:7400"), "`zraft cert issuer --replace`");
    assert!(!dir.accepts(&dir.take("db-7400")));

    let foreign = Dir::with_foreign_ca(2200, true);
    foreign.run("client bob");
    assert_says(&foreign.run("revoke bob"), "does not know");
}

#[test]
fn revoking_fails_if_the_key_of_a_trusted_ca_is_missing() {
    let dir = Dir::new();
    for line in ["client alice", "ca --replace", "client alice --replace"] {
        dir.run(line);
    }
    fs::remove_dir_all(dir.path("previous-cas")).unwrap();

    assert_says(&dir.exits(3, "revoke alice"), "alice is not locked out");
    assert!(!dir.accepts(&dir.take("alice")));
}

#[test]
fn lists_are_merged_and_lose_no_serial() {
    let (dir, other) = (Dir::new(), Dir::new());
    other.run("crl");
    let mut lists = other.read("crl.pem");
    for name in ["alice", "bob"] {
        dir.run(&format!("client {name}"));
        dir.run(&format!("revoke {name}"));
        lists += &dir.read("crl.pem");
        fs::remove_file(dir.path("crl.pem")).unwrap();
    }
    dir.write("crl.pem", &lists);

    assert_says(&dir.run("crl"), "keep their dates");
    assert_eq!(dir.read("crl.pem").matches("BEGIN X509 CRL").count(), 2);
    assert!(dir.read("crl.pem").contains(&other.read("crl.pem")));
    assert!(!dir.accepts(&dir.take("alice")) && !dir.accepts(&dir.take("bob")));

    for damaged in ["damaged", &lists[..lists.len() - 100]] {
        dir.write("crl.pem", damaged);
        dir.exits(2, "revoke alice");
        assert_eq!(dir.read("crl.pem"), damaged);
    }
}

#[test]
fn commands_at_once_lose_no_revocation_and_no_key() {
    let dir = Dir::new();
    let names = ["a", "b", "c", "d"];
    for name in names {
        dir.run(&format!("client {name}"));
    }

    let lines = names.iter().flat_map(|name| [format!("revoke {name}"), "ca --replace".to_owned()]);
    let children: Vec<_> = lines.map(|line| dir.command(&line).stdout(Stdio::null()).spawn().unwrap()).collect();
    for mut child in children {
        assert!(child.wait().unwrap().success());
    }
    assert!(names.iter().all(|name| !dir.accepts(&dir.take(name))));
    assert_eq!(dir.read("ca.pem").matches("BEGIN CERTIFICATE").count(), 5);
    assert_eq!(dir.read_all("previous-cas").matches("BEGIN PRIVATE KEY").count(), 4);
}

#[test]
fn a_ca_is_replaced_and_retired_also_in_the_issuers_file() {
    let dir = Dir::new();
    dir.run("client alice");
    dir.run("issuer");
    let (old_ca, old_alice) = (dir.read("ca.pem"), dir.take("alice"));
    let issuer = dir.read("issuer.pem").strip_suffix(&old_ca).unwrap().to_owned();

    assert_says(&dir.run("ca --replace"), "certs/issuer.pem to each node");
    let new_ca = dir.read("ca.pem").strip_suffix(&old_ca).unwrap().to_owned();
    assert_eq!(dir.read("issuer.pem"), format!("{issuer}{new_ca}{old_ca}"));

    assert_says(&dir.exits(2, "ca --retire"), "lock out alice, the issuer:");
    dir.run("client alice --replace");
    dir.run("issuer --replace");
    assert!(dir.accepts(&old_alice));

    dir.run("ca --retire");
    assert_eq!(dir.read("ca.pem"), new_ca);
    assert!(dir.read("issuer.pem").ends_with(&format!("KEY-----\n{new_ca}")));
    assert!(dir.accepts(&dir.take("alice")) && !dir.accepts(&old_alice));
}

#[test]
fn an_interrupted_replacement_of_the_ca_is_finished_by_the_same_command() {
    let dir = Dir::new();
    dir.run("issuer");
    let old_key = dir.read("ca-key.pem");

    // The command fails after it has written ca.pem.
    fs::create_dir(dir.path("issuer.pem.new")).unwrap();
    dir.exits(2, "ca --replace");
    let cas = dir.read("ca.pem");
    assert_eq!(cas.matches("BEGIN CERTIFICATE").count(), 2);
    dir.run("client alice");

    fs::remove_dir(dir.path("issuer.pem.new")).unwrap();
    dir.run("ca --replace");
    assert_eq!(dir.read("ca.pem"), cas);
    assert!(dir.read("issuer.pem").ends_with(&cas));
    assert_ne!(dir.read("ca-key.pem"), old_key);
    assert!(dir.read_all("previous-cas").contains(&old_key));
}

#[test]
fn cas_of_other_tools_survive_a_replacement() {
    let root = Dir::with_foreign_ca(2200, true);
    let before = root.take("ca");
    assert_says(&root.run("ca --replace"), "from another tool");
    assert!(root.read("ca.pem").ends_with(&before.cert) && root.read_all("previous-cas").contains(&before.key));

    let intermediate = Dir::with_foreign_ca(2200, false);
    let before = intermediate.take("ca");
    assert_says(&intermediate.exits(2, "ca --replace"), "an intermediate CA");
    assert_eq!((intermediate.read("ca.pem"), intermediate.read("ca-key.pem")), (before.cert, before.key));
}

#[test]
fn the_end_of_the_ca_is_announced_and_an_expired_one_does_not_sign() {
    let (dir, expired) = (Dir::new(), Dir::with_foreign_ca(2001, true));
    for line in ["client alice", "node db:7400", "issuer"] {
        assert_says(&dir.run(&format!("{line} --days 4000")), "`zraft cert ca --replace`");
        assert!(!dir.run(&format!("{line} --replace")).contains("outlives"));
        assert_says(&expired.exits(2, line), "`zraft cert ca --replace`");
    }

    // An expired CA stays trusted only while it has valid certificates.
    let old_ca = expired.read("ca.pem");
    expired.issue_untracked("bob");
    expired.run("ca --replace");
    assert!(expired.read("ca.pem").contains(&old_ca));
    fs::remove_file(expired.path("bob.pem")).unwrap();
    expired.run("ca --replace");
    assert!(!expired.read("ca.pem").contains(&old_ca));
    expired.run("client alice");
}

#[test]
fn a_new_issuer_keeps_the_constraints_unless_it_gets_others() {
    let dir = Dir::new();
    let constraints = |line: &str| {
        dir.run(line);
        with_first(&dir.read("issuer.pem"), |it| format!("{:?}", it.name_constraints().unwrap().unwrap()))
    };
    let first = constraints("issuer --permit cluster.local --permit 10.0.0.0/8");
    assert_eq!(constraints("issuer --replace"), first);

    fs::remove_file(dir.path("issuer.pem")).unwrap();
    assert_eq!(constraints("issuer --replace"), first);
    assert_ne!(constraints("issuer --replace --permit example.com"), first);
}

#[test]
fn no_name_of_a_client_overwrites_a_key_or_a_list() {
    let dir = Dir::new();
    for line in ["token-key", "issuer", "crl", "client alice"] {
        dir.run(line);
    }
    for name in ["ca", "ca-key", "issuer", "crl", "token", "token-key", "alice-key", "../certs/alice"] {
        let before = dir.read(&format!("{name}.pem"));
        dir.exits(2, &format!("client {name} --replace"));
        assert_eq!(dir.read(&format!("{name}.pem")), before);
    }
    dir.run("client api-key --replace");
}
