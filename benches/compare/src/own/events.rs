//! Measures what one event for each command costs, in a backend and in a service. Nobody follows the streams.
//!
//! The commands with and without events go to two clusters on the same nodes, so that only one of them has events in its
//! snapshots.

use std::time::Duration;

use serde_json::json;
use zraft::client::Service;
use zraft::load::{self, LoadClient, Plan};
use zraft_test_support::judge::judge;

use super::{us, writes};
use crate::services::Asked;
use crate::table::median;
use crate::ticker::{self, Action, Ticker};
use crate::zraft_nodes::Zraft;
use crate::{CLIENTS_A_CONNECTION, services};

const COURIER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/courier.wasm");
const QUIET_LEDGER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ledger-described.wasm");
const LEDGER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ledger-events.wasm");

const CLIENTS: usize = 256;
const PAIRS: usize = 15;
const DURATION: Duration = Duration::from_secs(2);
const WARM_UP: Duration = Duration::from_millis(200);
/// The warm-up of each cluster, in which a backend's retention fills up.
const USE_BEFORE: Duration = Duration::from_secs(8);

const MIN_RATIO: f64 = 0.85;

pub fn measure(zraft: &Zraft) {
    let tickers = [("quiet-ticker", Action::Put), ("ticker", Action::PutAndEmit)].map(|(cluster, action)| {
        zraft.create(cluster, ticker::FILE);
        Ticker { zraft, cluster, action }
    });
    compare(zraft, "puts of a backend", &tickers);

    let ledgers = [("quiet-ledger", QUIET_LEDGER_FILE), ("ledger", LEDGER_FILE)].map(|(cluster, file)| {
        services::create_from(zraft, cluster, file);
        Asked { zraft, cluster, connections: CLIENTS.div_ceil(CLIENTS_A_CONNECTION) }
    });
    compare(zraft, "bookings of a service", &ledgers);

    let couriers = [("quiet-courier", 0), ("courier", 1)].map(|(cluster, events)| {
        zraft.create(cluster, COURIER_FILE);
        Courier { zraft, cluster, events }
    });
    compare(zraft, "otherwise empty calls of a service", &couriers);
}

/// Measures the load without events and the load with events in pairs.
fn compare(zraft: &Zraft, name: &str, loads: &[impl load::Service; 2]) {
    let drive = |which: usize, duration| {
        let (measured, cpu_time) = zraft.time(&loads[which], &Plan { warm_up: WARM_UP, ..writes(CLIENTS, duration) });
        assert_eq!(measured.failed(), 0, "{:?}", measured.failures);
        [measured.throughput(), us(cpu_time) / measured.writes.count() as f64]
    };
    for which in [0, 1] {
        drive(which, USE_BEFORE);
    }

    // Each load comes first in every other pair, since it can leave work that slows the next one.
    let measure_pair = |pair: usize| {
        let mut figures = [[0.0; 2]; 2];
        for which in [pair % 2, 1 - pair % 2] {
            figures[which] = drive(which, DURATION);
        }
        figures
    };
    let pairs: Vec<_> = (0..PAIRS).map(measure_pair).collect();

    // A median can hide what only some pairs have, such as a snapshot, so the means are printed too.
    let [without, with] = [0, 1].map(|which| pairs.iter().map(|pair| pair[which][0]).sum::<f64>() / PAIRS as f64);
    let [ratio, cost] = [0, 1].map(|of| median(pairs.iter().map(|[without, with]| with[of] / without[of]).collect()));
    println!(
        "{name}, {CLIENTS} clients: on average {without:.0} a second without events and {with:.0} with one each, ratio \
         {:.3}; CPU time for each times {cost:.3}",
        with / without,
    );
    judge(&format!("the median ratio of the pairs is at least {MIN_RATIO}"), ratio, "", ratio >= MIN_RATIO);
}

/// A cluster of the service `courier`, whose calls of `note-many` emit this many events and write no row.
struct Courier<'a> {
    zraft: &'a Zraft,
    cluster: &'static str,
    events: u32,
}

impl load::Service for Courier<'_> {
    type Client = CourierClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<CourierClient>, String> {
        let services =
            services::services(self.zraft, self.cluster, count.div_ceil(CLIENTS_A_CONNECTION), count).await?;
        Ok(services.into_iter().map(|service| CourierClient { service, events: self.events }).collect())
    }
}

struct CourierClient {
    service: Service,
    events: u32,
}

impl LoadClient for CourierClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        let arguments = json!([key, self.events, value.len()]);
        self.service.call("note-many", &arguments, None).await.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.service.query("item", &json!([key.to_string()])).await.map(drop).map_err(|error| error.to_string())
    }
}
