//! Works out which warnings each machine owes, and from when, by reading its files without zraft's help.

use std::fs;
use std::path::Path;

use x509_parser::certificate::{Validity, X509Certificate};
use x509_parser::pem::Pem;

use super::site::{DAY_S, Machine, NODES, Signing, Site};

pub const LIST_LABEL: &str = "X509 CRL";
const CERTIFICATE_LABEL: &str = "CERTIFICATE";

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The machine's certificate or issuer.
    Own,
    /// The CA of that, once a later one is trusted.
    EarlierCa,
    /// The CA that lasts longest.
    Ca,
    List,
    /// A CA that ends before a certificate that it has just signed. Only `zraft cert` reports this.
    OutlivedCa,
}

#[derive(Debug)]
pub struct Deadline {
    pub holder: Machine,
    pub kind: Kind,
    /// When the warning must have begun.
    pub due_s: i64,
    /// The day of the expiry.
    date: String,
    command: String,
}

impl Deadline {
    fn new(holder: Machine, kind: Kind, validity: &Validity, command: &str) -> Self {
        let (days, share) = match kind {
            Kind::Own | Kind::List => (30, 3),
            Kind::EarlierCa => (60, 6),
            Kind::Ca | Kind::OutlivedCa => (180, 3),
        };
        let end_s = validity.not_after.timestamp();
        let notice_s = (days * DAY_S).min((end_s - validity.not_before.timestamp()) / share);

        let date = validity.not_after.to_datetime().date().to_string();
        Self { holder, kind, due_s: end_s - notice_s, date, command: format!("`zraft cert {command}`") }
    }

    pub fn is_announced_by(&self, warning: &str) -> bool {
        warning.contains(&self.date) && warning.contains(&self.command)
    }
}

/// Returns the deadlines of the nodes, the administrator and the client.
pub fn all(site: &Site) -> Vec<Deadline> {
    let mut deadlines = of(site, Machine::Admin, "admin.pem", "client admin --admin --replace");
    deadlines.extend(of(site, Machine::App, "app.pem", "client app --replace"));
    for number in 0..NODES {
        let (node, address) = (Machine::Node(number), &site.addresses[number]);
        deadlines.extend(match site.signing {
            Signing::ByCa => {
                let file = format!("{}.pem", address.replace(':', "-"));
                of(site, node, &file, &format!("node {address} --replace"))
            }
            Signing::ByIssuer => of(site, node, "issuer.pem", "issuer --replace"),
        });
    }
    deadlines
}

/// `renewal` has the arguments of `zraft cert` that replace the holder's own file.
fn of(site: &Site, holder: Machine, own_file: &str, renewal: &str) -> Vec<Deadline> {
    let certs = site.certs(holder);
    let chain = blocks(&certs.join(own_file), CERTIFICATE_LABEL);
    let own = parse(&chain[0]);

    let ca_file = certs.join("ca.pem");
    let trusted = if ca_file.exists() { blocks(&ca_file, CERTIFICATE_LABEL) } else { chain[1..].to_vec() };
    let cas: Vec<_> = trusted.iter().map(|der| parse(der)).collect();
    let last = cas.iter().map(|ca| ca.validity()).max_by_key(|validity| validity.not_after.timestamp()).unwrap();
    let root =
        cas.iter().find(|ca| ca.subject().as_raw() == own.issuer().as_raw()).expect("its CA is trusted").validity();

    let mut deadlines = vec![
        Deadline::new(holder, Kind::Own, own.validity(), renewal),
        Deadline::new(holder, Kind::Ca, last, "ca --replace"),
    ];
    if root.not_after < last.not_after {
        deadlines.push(Deadline::new(holder, Kind::EarlierCa, root, renewal));
    }
    for der in blocks(&certs.join("crl.pem"), LIST_LABEL) {
        let (_, list) = x509_parser::parse_x509_crl(&der).unwrap();
        let validity = Validity { not_before: list.last_update(), not_after: list.next_update().unwrap() };
        deadlines.push(Deadline::new(holder, Kind::List, &validity, "crl"));
    }
    deadlines
}

/// Returns the blocks of a PEM file that have this label, as DER.
pub fn blocks(file: &Path, label: &str) -> Vec<Vec<u8>> {
    let text = fs::read(file).unwrap();
    let all = Pem::iter_from_buffer(&text).map(Result::unwrap);
    all.filter(|block| block.label == label).map(|block| block.contents).collect()
}

fn parse(der: &[u8]) -> X509Certificate<'_> {
    x509_parser::parse_x509_certificate(der).unwrap().1
}
