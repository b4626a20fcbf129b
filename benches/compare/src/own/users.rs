//! Compares the cost of a query over HTTP with few and with many users, each of whom has a token.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::{BASE64, BASE64URL_NOPAD};
use ring::signature::Ed25519KeyPair;
use serde_json::json;
use zraft::load::{self, Phase, Plan};
use zraft_test_support::judge::judge;

use super::{TURNS, us, writes};
use crate::DURATION;
use crate::comparison::System as _;
use crate::http;
use crate::processes::RunDir;
use crate::services::{self, SEATS};
use crate::table::median;
use crate::zraft_nodes::Zraft;

const USERS: [usize; 2] = [1_000, 20_000];
const CLIENTS: usize = 64;
const MAX_RATIO: f64 = 1.2;

/// Before the measurement, there are this many requests for each user, so that nearly all of them have been seen.
const FIRST_REQUESTS: u64 = 8;

const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);

pub fn measure(binary: &Path) {
    let run_dir = RunDir::new();
    let zraft = Zraft::start_nodes(&run_dir, binary, 1, http::settings);
    services::create(&zraft, SEATS);
    let tokens = tokens(&zraft.certs, USERS[1]);

    // The key of a request selects its user, and the rows are the same for both loads.
    let plan = Plan { reads_percent: 100, keys: tokens.len() as u64, ..writes(CLIENTS, DURATION) };
    let query = |users: usize| {
        let server = http::Cluster { zraft: &zraft, name: SEATS, tokens: &tokens[..users] }.server();
        let (node, mut times) = (zraft.nodes()[0].usage(), [Duration::ZERO; 2]);
        let note = |phase, _: &_| times[usize::from(phase == Phase::Measurement)] = node.time();
        let measured = load::run(&server, &plan, note).expect("zraft can be driven over HTTP");
        assert_eq!(measured.failed(), 0, "{:?}", measured.failures);
        (measured.all().count(), times[1] - times[0])
    };
    let mut requests = 0;
    while requests < FIRST_REQUESTS * tokens.len() as u64 {
        requests += query(tokens.len()).0;
    }

    let turns: Vec<_> = (0..TURNS).map(|_| USERS.map(query).map(|(count, time)| us(time) / count as f64)).collect();
    for (which, users) in USERS.into_iter().enumerate() {
        println!("{users} users: {:.1} µs per query", median(turns.iter().map(|turn| turn[which]).collect()));
    }
    println!("the node has {} MiB", zraft.memory_bytes() >> 20);
    let ratio = median(turns.iter().map(|[few, many]| many / few).collect());
    judge(
        &format!("the node's CPU time with many users / with few: at most {MAX_RATIO}"),
        ratio,
        "",
        ratio <= MAX_RATIO,
    );
}

/// Signs the tokens here, because a run of `zraft token` for each would take minutes.
fn tokens(certs: &Path, count: usize) -> Vec<String> {
    let pem = std::fs::read_to_string(certs.join("token-key.pem")).expect("the key was just made");
    let encoded: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let key =
        BASE64.decode(encoded.as_bytes()).ok().and_then(|der| Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).ok());
    let key = key.expect("it is an Ed25519 key");

    let expires = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + TOKEN_LIFETIME;
    let sign = |user: usize| {
        let parts = [
            json!({ "typ": "JWT", "alg": "EdDSA" }),
            json!({ "sub": format!("user-{user}"), "exp": expires.as_secs() }),
        ];
        let text = parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
        format!("{text}.{}", BASE64URL_NOPAD.encode(key.sign(text.as_bytes()).as_ref()))
    };
    (0..count).map(sign).collect()
}
