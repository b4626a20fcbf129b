//! `/metrics`: the node's metrics in the Prometheus text format.
//!
//! Add each new metric to the table in `docs/reference/metrics.md` too; a test compares them. The cluster name is
//! the only unbounded label allowed: a node can have thousands of clusters, and each sample costs memory in the
//! collector.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::protocol::NodeReport;
use crate::server::http::monitoring::exposition::{CONTENT_TYPE, Exposition, Family, counter, gauge, histogram};
use crate::server::http::monitoring::functions::write_functions;
use crate::server::http::monitoring::process::ProcessUsage;
use crate::server::http::monitoring::webhooks::{WebhookCounts, write_webhooks};
use crate::server::http::problem::Problem;
use crate::server::http::state::HttpState;
use crate::server::memory::policy::{MemoryState, Pressure};
use crate::server::telemetry::latencies::LatencyCounts;
use crate::server::telemetry::metrics::{ClusterMetrics, NodeMetrics};
use crate::sys::files::DiskSize;
use crate::util::task;
use crate::wasm;

/// The data for one scrape.
#[derive(Default)]
struct Scrape {
    node: Arc<NodeMetrics>,
    latencies: LatencyCounts,
    report: Arc<NodeReport>,
    http_connections: usize,
    http_max_connections: usize,
    /// Responses by status.
    http_requests: BTreeMap<u16, u64>,
    refused_connections: u64,
    refused_webhooks: WebhookCounts,
    /// The disk of each data directory.
    disks: [(&'static str, Option<DiskSize>); 2],
    min_free_bytes: u64,
    started_ms: u64,
    process: ProcessUsage,
}

const BUILD: Family = gauge("zraft_build_info", "Always 1; the labels are the version of zraft and of its engine.");
const STARTED: Family = gauge("zraft_start_timestamp_seconds", "Start time of the node, in Unix seconds.");
const STARTING: Family = gauge("zraft_starting_peers", "Peers that are still restoring their state after startup.");
const WARNINGS: Family = gauge("zraft_warnings", "Warnings that `zraft status` shows.");
const CONNECTIONS: Family = gauge("zraft_connections", "Open connections, by kind: QUIC clients and HTTP.");
const REFUSED: Family = counter("zraft_refused_connections_total", "QUIC connections that were refused.");
const HTTP_MAX_CONNECTIONS: Family =
    gauge("zraft_http_max_connections", "Maximum number of HTTP connections, given the open-file limit.");
const HTTP_REQUESTS: Family =
    counter("zraft_http_requests_total", "HTTP requests that were answered, by status: `code`.");
const LOG_AHEAD: Family =
    gauge("zraft_log_time_ahead_seconds", "The most that a cluster's time is ahead of the clock; 0 up to a minute.");
const CLOCK: Family = gauge(
    "zraft_clock_offset_seconds",
    "Offset of the clock from the majority's; absent while too few nodes report theirs.",
);
const CERTIFICATE: Family =
    gauge("zraft_certificate_expiry_timestamp_seconds", "Expiry of the node's chain of certificates, in Unix seconds.");
const CA: Family = gauge("zraft_ca_expiry_timestamp_seconds", "Expiry of the trusted CA that lasts longest.");
const CLIENT_CERTIFICATE: Family =
    gauge("zraft_client_certificate_expiry_timestamp_seconds", "Earliest expiry among recent clients.");
const CRL: Family = gauge("zraft_crl_expiry_timestamp_seconds", "Earliest next update of the revocation lists.");
const CRL_DIFFERENCES: Family = gauge("zraft_crl_differing_nodes", "Other nodes whose revocation lists differ.");
const DISK_SIZE: Family = gauge("zraft_disk_size_bytes", "Size of the disk, by `folder`: `log_dir` or `snapshot_dir`.");
const DISK_FREE: Family = gauge("zraft_disk_free_bytes", "Free space on the disk, by `folder`.");
const DISK_MIN: Family = gauge("zraft_disk_min_free_bytes", "Free space for the log below which writes are refused.");
const DISK_FULL: Family = gauge("zraft_disk_full", "1 while the node refuses writes because its disk is full.");
const MEMORY_LIMIT: Family = gauge("zraft_memory_limit_bytes", "The node's memory limit; absent without one.");
const MEMORY_DEMAND: Family =
    gauge("zraft_memory_demand_bytes", "Memory in use, plus room for a backend's copies; absent without a limit.");
const MEMORY_FULL: Family = gauge("zraft_memory_full", "1 while the node refuses writes to backends that grow.");
const MEMORY: Family = gauge("process_resident_memory_bytes", "Resident memory of the process.");
const CPU: Family = counter("process_cpu_seconds_total", "CPU time of the process.");
const THREADS: Family = counter(
    "zraft_thread_busy_seconds_total",
    "Time that a `thread` has worked; for `io`, the mean of the I/O threads.",
);
const FILES: Family = gauge("process_open_fds", "Open files and sockets of the process.");
const MAX_FILES: Family = gauge("process_max_fds", "Maximum number of open files and sockets.");
const FSYNC: Family = histogram("zraft_fsync_duration_seconds", "Time to write a commit batch of the log and sync it.");
const COMMIT: Family =
    histogram("zraft_commit_duration_seconds", "Time from a leader's proposal of entries to their commit.");
const APPLY: Family =
    histogram("zraft_apply_duration_seconds", "Time that the component takes to apply a batch of entries.");
const REQUEST: Family =
    histogram("zraft_request_duration_seconds", "Time from the arrival of a client's request to its answer, by kind.");
const FAILED: Family =
    counter("zraft_failed_requests_total", "Failed client requests, by kind, excluding redirects to the leader.");
const INSTANCES: Family = counter(
    "zraft_cluster_instances_total",
    "Services only: calls, by the `state` of their instance: `fresh` or `rolled_back`.",
);

/// Reads a metric's value, or returns `None` if this node does not know it.
type ClusterValue = fn(&ClusterMetrics) -> Option<f64>;

/// The per-cluster metrics and their getters. Those that only the leader knows are absent on other nodes.
const BY_CLUSTER: [(Family, ClusterValue); 36] = [
    (gauge("zraft_cluster_ready", "1 if this node serves the cluster, as in `/readyz`."), |cluster| {
        Some(flag(cluster.not_ready.is_none()))
    }),
    (gauge("zraft_cluster_healthy", "1 if the local peer has working disks, and keeps up."), |cluster| {
        Some(flag(cluster.is_healthy))
    }),
    (gauge("zraft_cluster_has_leader", "1 if the local peer knows a leader."), |cluster| {
        Some(flag(cluster.has_leader))
    }),
    (gauge("zraft_cluster_is_leader", "1 if the local peer is the leader."), |cluster| {
        Some(flag(cluster.leader.is_some()))
    }),
    (gauge("zraft_cluster_term", "Raft term, which increases with each election."), |cluster| number(cluster.term)),
    (gauge("zraft_cluster_voters", "Peers that vote."), |cluster| number(cluster.voters)),
    (gauge("zraft_cluster_silent_members", "Leader only: members that are not responding."), |cluster| {
        number(cluster.leader?.silent_members)
    }),
    (gauge("zraft_cluster_lag_entries", "Leader only: lag of the slowest member, in entries."), |cluster| {
        number(cluster.leader?.lag_entries)
    }),
    (gauge("zraft_cluster_commit_index", "Index of the last committed entry."), |cluster| number(cluster.commit)),
    (gauge("zraft_cluster_applied_index", "Index of the last entry applied on this node."), |cluster| {
        number(cluster.applied)
    }),
    (gauge("zraft_cluster_log_entries", "Entries in the log."), |cluster| number(cluster.log_entries)),
    (gauge("zraft_cluster_log_bytes", "Size of the log that the last snapshot does not cover."), |cluster| {
        number(cluster.log_bytes)
    }),
    (
        gauge("zraft_cluster_snapshot_timestamp_seconds", "Time of the state in the last snapshot, in Unix seconds."),
        |cluster| Some(seconds(cluster.snapshot_time_ms?)),
    ),
    (gauge("zraft_cluster_sessions", "Open sessions."), |cluster| number(cluster.sessions)),
    (gauge("zraft_cluster_live_queries", "Live queries served by this node."), |cluster| number(cluster.live_queries)),
    (counter("zraft_cluster_writes_total", "Client writes received by this node as the leader."), |cluster| {
        number(cluster.writes)
    }),
    (counter("zraft_cluster_queries_total", "Client queries received by this node."), |cluster| {
        number(cluster.queries)
    }),
    (counter("zraft_cluster_shed_requests_total", "Requests that this node refused because of overload."), |cluster| {
        number(cluster.shed_requests)
    }),
    (gauge("zraft_cluster_waiting_writes", "Leader only: writes that wait in front of the log."), |cluster| {
        number(cluster.leader?.waiting_writes)
    }),
    (
        counter("zraft_cluster_faults_total", "Commands and queries that crashed the component on this node."),
        |cluster| number(cluster.faults),
    ),
    (counter("zraft_cluster_fuel_total", "Total fuel that the component has used on this node."), |cluster| {
        number(cluster.fuel)
    }),
    (
        counter(
            "zraft_cluster_apply_seconds_total",
            "Time spent applying entries, which a cluster does one at a time.",
        ),
        |cluster| Some(cluster.apply_time.as_secs_f64()),
    ),
    (gauge("zraft_cluster_memory_bytes", "Loaded backends only: size of the instance's memory."), |cluster| {
        number(cluster.backend?.used_bytes)
    }),
    (gauge("zraft_cluster_memory_budget_bytes", "Loaded backends only: maximum size of that memory."), |cluster| {
        number(cluster.backend?.budget_bytes)
    }),
    (gauge("zraft_cluster_orphaned_sessions", "Ended sessions whose ephemeral data remains, if any."), |cluster| {
        number(cluster.oldest_orphan.map(|_| cluster.orphans)?)
    }),
    (gauge("zraft_cluster_oldest_orphaned_session", "The ID of the first such session, if any."), |cluster| {
        number(cluster.oldest_orphan?)
    }),
    (gauge("zraft_cluster_state_bytes", "Services only: size of the keys and values."), |cluster| {
        number(cluster.service?.state_bytes)
    }),
    (gauge("zraft_cluster_quota_bytes", "Services only: maximum size of the keys and values."), |cluster| {
        number(cluster.service?.quota_bytes)
    }),
    (gauge("zraft_cluster_timers", "Services only: pending timers."), |cluster| number(cluster.service?.timers)),
    (
        gauge("zraft_cluster_failing_timers", "Services only: timers that have failed and wait for a retry."),
        |cluster| number(cluster.service?.failing_timers),
    ),
    (
        gauge("zraft_cluster_archive_lag_seconds", "Leaders only: age of the oldest entry that the archive lacks."),
        |cluster| cluster.archive_lag_ms.map(seconds),
    ),
    (
        gauge("zraft_cluster_sending_paused", "Leaders only: 1 while requests and pushes wait for an operator."),
        |cluster| Some(flag(cluster.sender?.is_paused)),
    ),
    (
        gauge("zraft_cluster_pending_requests", "Leaders only: requests to endpoints that have no outcome yet."),
        |cluster| number(cluster.sender?.pending_requests),
    ),
    (
        gauge("zraft_cluster_failing_requests", "Leaders only: pending requests whose last attempt has failed."),
        |cluster| number(cluster.sender?.failing_requests),
    ),
    (gauge("zraft_cluster_failing_pushes", "Leaders only: pushes whose last attempt has failed."), |cluster| {
        number(cluster.sender?.failing_pushes)
    }),
    (
        gauge("zraft_cluster_stopped_pushes", "Leaders only: pushes that have stopped, and need an operator."),
        |cluster| number(cluster.sender?.stopped_pushes),
    ),
];

/// Initial buffer capacity for each cluster's metrics, and for the node's.
const CLUSTER_BYTES: usize = 2050;
const NODE_BYTES: usize = 16 << 10;

pub(in crate::server::http) fn routes() -> Router<HttpState> {
    Router::new().route("/metrics", get(metrics))
}

async fn metrics(State(http): State<HttpState>) -> Result<Response, Problem> {
    let scraping = http.clone();
    let text = http.exposition(async move { Ok(render(&scrape(&scraping).await?).into()) }).await?;
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response())
}

async fn scrape(http: &HttpState) -> Result<Scrape, Problem> {
    let parts = http.parts()?;
    let (node, report) = (http.metrics().await?, http.report().await?);
    // Counting the open files takes milliseconds when there are thousands of connections.
    let process = task::spawn_blocking(ProcessUsage::read).await.unwrap_or_default();
    Ok(Scrape {
        node,
        latencies: parts.latencies.counts(),
        report,
        http_connections: http.connections().count(),
        http_max_connections: http.connections().max(),
        http_requests: http.status_counts().read(),
        refused_connections: parts.node.endpoint().refused(),
        refused_webhooks: http.refused_webhooks().read(),
        disks: http.disks(),
        min_free_bytes: http.min_free_bytes(),
        started_ms: http.started_ms(),
        process,
    })
}

fn render(scrape: &Scrape) -> String {
    let mut text = Exposition::with_capacity(NODE_BYTES + CLUSTER_BYTES * scrape.node.clusters.len());
    write_node(&mut text, scrape);
    write_disks(&mut text, scrape);
    write_memory(&mut text, scrape.node.memory);
    write_process(&mut text, &scrape.process);
    write_latencies(&mut text, &scrape.latencies);
    for (family, value) in BY_CLUSTER {
        text.begin(&family);
        for cluster in &scrape.node.clusters {
            if let Some(value) = value(cluster) {
                text.sample(family.name, &[("cluster", cluster.peer.name())], value);
            }
        }
    }
    write_instances(&mut text, &scrape.node.clusters);
    write_functions(&mut text, &scrape.report);
    write_webhooks(&mut text, &scrape.refused_webhooks);
    text.finish()
}

fn write_instances(text: &mut Exposition, clusters: &[ClusterMetrics]) {
    text.begin(&INSTANCES);
    for cluster in clusters.iter().filter(|cluster| cluster.service.is_some()) {
        for (state, calls) in [("fresh", cluster.fresh_calls), ("rolled_back", cluster.rolled_back_calls)] {
            text.sample(INSTANCES.name, &[("cluster", cluster.peer.name()), ("state", state)], calls as f64);
        }
    }
}

fn write_node(text: &mut Exposition, scrape: &Scrape) {
    let node = &*scrape.node;
    text.begin(&BUILD);
    text.sample(BUILD.name, &[("version", env!("CARGO_PKG_VERSION")), ("engine", wasm::ENGINE)], 1.0);
    text.single(&STARTED, seconds(scrape.started_ms));
    text.single(&STARTING, node.starting as f64);
    text.single(&WARNINGS, scrape.report.warnings.len() as f64);
    text.begin(&CONNECTIONS);
    text.sample(CONNECTIONS.name, &[("kind", "client")], node.client_connections as f64);
    text.sample(CONNECTIONS.name, &[("kind", "http")], scrape.http_connections as f64);
    text.begin(&THREADS);
    for (thread, time) in &node.busy_threads {
        text.sample(THREADS.name, &[("thread", thread)], time.as_secs_f64());
    }
    text.single(&REFUSED, scrape.refused_connections as f64);
    text.single(&HTTP_MAX_CONNECTIONS, scrape.http_max_connections as f64);
    text.begin(&HTTP_REQUESTS);
    for (code, count) in &scrape.http_requests {
        text.sample(HTTP_REQUESTS.name, &[("code", &code.to_string())], *count as f64);
    }
    text.single(&LOG_AHEAD, seconds(node.log_ahead_ms));
    optional(text, &CLOCK, node.clock_ahead_ms.map(|ahead_ms| ahead_ms as f64 / 1000.0));
    optional(text, &CERTIFICATE, scrape.report.certificate_expires_ms.map(seconds));
    optional(text, &CA, scrape.report.ca_expires_ms.map(seconds));
    optional(text, &CLIENT_CERTIFICATE, scrape.report.client_certificate_expires_ms.map(seconds));
    optional(text, &CRL, scrape.report.crl_expires_ms.map(seconds));
    text.single(&CRL_DIFFERENCES, scrape.report.differing_lists as f64);
}

fn write_disks(text: &mut Exposition, scrape: &Scrape) {
    type Value = fn(&DiskSize) -> u64;
    let values: [(Family, Value); 2] = [(DISK_SIZE, |disk| disk.size_bytes), (DISK_FREE, |disk| disk.free_bytes)];
    for (family, value) in values {
        text.begin(&family);
        for (dir, disk) in &scrape.disks {
            if let Some(disk) = disk {
                text.sample(family.name, &[("folder", dir)], value(disk) as f64);
            }
        }
    }
    text.single(&DISK_MIN, scrape.min_free_bytes as f64);
    text.single(&DISK_FULL, flag(scrape.node.is_disk_full));
}

fn write_memory(text: &mut Exposition, memory: Option<MemoryState>) {
    optional(text, &MEMORY_LIMIT, memory.map(|memory| memory.limit_bytes as f64));
    optional(text, &MEMORY_DEMAND, memory.map(|memory| memory.demand_bytes as f64));
    text.single(&MEMORY_FULL, flag(memory.is_some_and(|memory| memory.pressure == Pressure::Full)));
}

fn write_process(text: &mut Exposition, process: &ProcessUsage) {
    optional(text, &MEMORY, process.resident_bytes.map(|bytes| bytes as f64));
    text.single(&CPU, process.cpu_seconds);
    optional(text, &FILES, process.open_files.map(|files| files as f64));
    optional(text, &MAX_FILES, process.max_files.map(|files| files as f64));
}

fn write_latencies(text: &mut Exposition, latencies: &LatencyCounts) {
    const WRITE: (&str, &str) = ("kind", "write");
    const QUERY: (&str, &str) = ("kind", "query");
    for (family, counts) in [(FSYNC, &latencies.syncs), (COMMIT, &latencies.commits), (APPLY, &latencies.applies)] {
        text.begin(&family);
        text.histogram(family.name, None, counts);
    }
    text.begin(&REQUEST);
    text.histogram(REQUEST.name, Some(WRITE), &latencies.writes);
    text.histogram(REQUEST.name, Some(QUERY), &latencies.queries);
    text.begin(&FAILED);
    text.sample(FAILED.name, &[WRITE], latencies.failed_writes as f64);
    text.sample(FAILED.name, &[QUERY], latencies.failed_queries as f64);
}

/// Writes a metric that has no sample if its value is unknown.
fn optional(text: &mut Exposition, family: &Family, value: Option<f64>) {
    text.begin(family);
    if let Some(value) = value {
        text.sample(family.name, &[], value);
    }
}

fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

fn number(value: u64) -> Option<f64> {
    Some(value as f64)
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

#[cfg(test)]
pub(in crate::server::http) mod tests {
    use std::collections::BTreeSet;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::protocol::{ComponentMemory, FunctionUsage, ServiceUsage};
    use crate::server::telemetry::metrics::LeaderMetrics;
    use crate::types::PeerId;

    /// Maximum size of a scrape with a thousand clusters.
    const MAX_BYTES: usize = 3_800_000;

    /// A healthy cluster that has a value for every metric.
    pub(in crate::server::http) fn cluster(name: &str) -> ClusterMetrics {
        ClusterMetrics {
            peer: PeerId::new(name, "127.0.0.1:7400".parse().unwrap()).unwrap(),
            not_ready: None,
            is_healthy: true,
            has_leader: true,
            term: 12,
            voters: 3,
            leader: Some(LeaderMetrics { silent_members: 0, waiting_writes: 0, lag_entries: 17 }),
            log_entries: 100_000,
            log_bytes: 12_345_678,
            commit: 123_456_789,
            applied: 123_456_788,
            snapshot_time_ms: Some(1_790_000_000_123),
            sessions: 1_000,
            orphans: 1,
            oldest_orphan: Some(4_321),
            live_queries: 100,
            writes: 98_765_432,
            queries: 987_654_321,
            shed_requests: 0,
            faults: 3,
            fuel: 123_456_789_012_345,
            apply_time: Duration::from_millis(123_456_789),
            fresh_calls: 12,
            rolled_back_calls: 98_765_420,
            archive_lag_ms: Some(1_250),
            sender: Some(crate::server::outbound::SenderMetrics::default()),
            backend: Some(ComponentMemory { used_bytes: 123_456_789, budget_bytes: 1 << 30 }),
            service: Some(ServiceUsage {
                state_bytes: 123_456_789,
                quota_bytes: 1 << 30,
                timers: 1_000,
                failing_timers: 0,
            }),
        }
    }

    fn scrape(clusters: Vec<ClusterMetrics>) -> Scrape {
        let disk = Some(DiskSize { size_bytes: 1 << 40, free_bytes: 1 << 39 });
        let busy_threads = vec![("event_loop", Duration::from_secs(1))];
        let memory = Some(MemoryState { pressure: Pressure::Low, demand_bytes: 7, limit_bytes: 10 });
        let node = NodeMetrics { clusters, memory, busy_threads, clock_ahead_ms: Some(-3), ..NodeMetrics::default() };
        let disks = [("log_dir", disk), ("snapshot_dir", disk)];
        let function = FunctionUsage {
            function: "hold".to_owned(),
            failures: [("panic".to_owned(), 2)].into(),
            last_failure_ms: Some(1_790_000_000_123),
            ..FunctionUsage::default()
        };
        let report = Arc::new(NodeReport {
            certificate_expires_ms: Some(1_800_000_000_000),
            ca_expires_ms: Some(1_900_000_000_000),
            crl_expires_ms: Some(1_900_000_000_000),
            client_certificate_expires_ms: Some(1_800_000_000_000),
            functions: [("kv".to_owned(), vec![function])].into(),
            ..NodeReport::default()
        });
        let process = ProcessUsage {
            resident_bytes: Some(1 << 30),
            cpu_seconds: 1.5,
            open_files: Some(100),
            max_files: Some(1_024),
        };
        let http_requests = [(200, 7)].into();
        let refused_webhooks = [(("kv".to_owned(), "unverified"), Default::default())].into();
        Scrape { node: Arc::new(node), report, refused_webhooks, disks, process, http_requests, ..Scrape::default() }
    }

    /// The kind and the help of each metric.
    fn families(text: &str) -> BTreeMap<&str, (&str, &str)> {
        let with = |prefix| text.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(' '));
        let kinds: BTreeMap<_, _> = with("# TYPE ").collect();
        with("# HELP ").map(|(name, help)| (name, (kinds[name], help))).collect()
    }

    #[test]
    fn the_documented_metrics_are_those_that_are_served() {
        let text = render(&scrape(vec![cluster("kv")]));
        let served = families(&text);
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/metrics.md")).unwrap();
        let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.strip_suffix(" |")?.split_once("` | "));
        let rows = rows.filter_map(|(name, rest)| Some((name, rest.split_once(" | ")?)));
        let documented: BTreeMap<_, _> =
            rows.filter(|(_, (kind, _))| ["counter", "gauge", "histogram"].contains(kind)).collect();
        assert_eq!(documented, served);
        // Each sample belongs to a declared metric.
        let names: BTreeSet<_> = samples(&text).map(|(name, _)| name).collect();
        assert_eq!(names.len(), served.len(), "a metric without a sample, or a sample without a metric: {names:?}");
    }

    /// The samples with the names of their metrics.
    fn samples(text: &str) -> impl Iterator<Item = (&str, &str)> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| {
            let name = line.split(['{', ' ']).next().unwrap();
            let suffixes = ["_bucket", "_sum", "_count"];
            let is_histogram = name.contains("_duration_seconds_");
            let base = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).filter(|_| is_histogram);
            (base.unwrap_or(name), line)
        })
    }

    #[test]
    fn rules_and_dashboard_use_metrics_that_are_served() {
        let text = render(&scrape(vec![cluster("kv")]));
        let served = families(&text);
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/monitoring");
        for name in ["alerts.yml", "alerts-test.yml", "grafana.json"] {
            let file = std::fs::read_to_string(format!("{dir}/{name}")).unwrap();
            let words = file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used: BTreeSet<_> =
                words.filter(|word| word.starts_with("zraft_") || word.starts_with("process_")).collect();
            assert!(used.len() > 3, "{used:?}");
            for name in used {
                let base = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
                assert!(served.contains_key(name) || base.is_some_and(|base| served.contains_key(base)), "{name}");
            }
        }
    }

    #[test]
    fn a_thousand_clusters_with_the_longest_names_stay_within_the_limit() {
        let name = |number: usize| format!("{number:0>width$}", width = PeerId::MAX_NAME_LEN);
        // A service has more metrics than a backend.
        let service = |number| ClusterMetrics { backend: None, oldest_orphan: None, ..cluster(&name(number)) };
        let scrape = scrape((0..1_000).map(service).collect());
        let began = Instant::now();
        let text = render(&scrape);
        println!("{} bytes in {:?}", text.len(), began.elapsed());
        assert!(text.len() < MAX_BYTES, "{} bytes", text.len());
    }

    #[test]
    fn unknown_values_have_no_sample() {
        let mut follower = cluster("kv");
        follower.leader = None;
        follower.snapshot_time_ms = None;
        follower.has_leader = false;
        follower.service = None;
        let text = render(&scrape(vec![follower]));
        let has = |start: &str| text.lines().any(|line| line.starts_with(start));
        assert!(has("zraft_cluster_has_leader{cluster=\"kv\"} 0") && has("zraft_cluster_is_leader{cluster=\"kv\"} 0"));
        for name in [
            "zraft_cluster_state_bytes{",
            "zraft_cluster_lag_entries{",
            "zraft_cluster_silent_members{",
            "zraft_cluster_snapshot_timestamp_seconds{",
        ] {
            assert!(!has(name), "{name}");
        }
    }
}
