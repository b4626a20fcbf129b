//! Three nodes of any binary, with two services and their clients.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use zraft::settings::Setting;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ErrorKind, ServiceApi};
use zraft_test_support::usage::Process;
use zraft_test_support::waiting::MAX_WORK;

use crate::harness::Nodes;

const NODES: usize = 3;

const SAMPLER: &[u8] = include_bytes!("../../../tests/components/sampler.wasm");

/// A service whose function `pass` does nothing, and whose `spin` never ends. Filling memory uses up the default fuel
/// in a fraction of a second, so that a short round has many such calls.
const SPINNER: &str = r#"
    (component
      (core module $code
        (memory (export "memory") 1)
        (func (export "pass"))
        (func (export "spin") (loop (memory.fill (i32.const 0) (i32.const 0) (i32.const 32)) (br 0))))
      (core instance $code (instantiate $code))
      (func (export "pass") (canon lift (core func $code "pass")))
      (func (export "spin") (canon lift (core func $code "spin"))))"#;

const ORDINARY_CALLERS: usize = 8;
const BASELINE_TIME: Duration = Duration::from_millis(500);

const TIMERS: usize = 10_000;
const TIMER_SETTERS: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

type Service = Cluster<ServiceApi>;

/// Each client has its own connection.
pub struct Services {
    sampler: Service,
    ordinary: Service,
    spinning: Service,
    bursts: Cell<u32>,
    runtime: Runtime,
    nodes: Nodes,
}

/// The CPU times are those of all nodes together, in microseconds.
pub struct Costs {
    pub call_cpu_us: f64,
    pub timer_cpu_us: f64,
    pub timers_per_second: f64,
}

impl Services {
    pub fn start(dir: &Path, binary: &str) -> Self {
        let mut nodes = Nodes::prepare(NODES);
        nodes.keep_data_in(dir);
        let in_place_of_own_binary = ["sh", "-c", r#"shift; exec "$0" "$@""#, binary];
        // Polling would count as the CPU time of calls.
        let settings = format!("busy_poll = false\nguest_threads = {}", std::thread::available_parallelism().unwrap());
        (0..NODES).for_each(|number| nodes.start_node_under(&in_place_of_own_binary, number, &settings));

        create(&nodes, binary, "sampler", SAMPLER);
        create(&nodes, binary, "spinner", &wat::parse_str(SPINNER).unwrap());
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let [sampler, ordinary, spinning] = ["sampler", "spinner", "spinner"].map(|name| {
            let leader = nodes.address(nodes.leader(name)).to_string();
            let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
            runtime.block_on(async {
                zraft::connect(leader, credentials).await.unwrap().with_timeout(MAX_WORK).cluster(name).await.unwrap()
            })
        });
        Self { sampler, ordinary, spinning, bursts: Cell::new(0), runtime, nodes }
    }

    /// Returns the share of its rate that an ordinary client keeps beside this many endless calls at a time.
    pub fn share(&self, apply_fuel: u64, spinners: usize, time: Duration) -> f64 {
        self.change(&self.ordinary, Setting::ApplyFuel(apply_fuel));
        let share = self.runtime.block_on(async {
            // A client's first call opens its session.
            for client in [&self.ordinary, &self.spinning] {
                client.call::<()>("pass", ()).await.unwrap();
            }
            let ordinary = |time| rate(&self.ordinary, "pass", None, ORDINARY_CALLERS, time);
            let alone = ordinary(BASELINE_TIME).await;

            let spinning = rate(&self.spinning, "spin", Some(ErrorKind::Crashed), spinners, time);
            let (_, beside) = tokio::join!(spinning, ordinary(time));
            beside / alone
        });
        // The followers must not take the CPUs from the next measurement.
        self.nodes.until_equal("spinner");
        share
    }

    pub fn spinner_term(&self) -> u64 {
        self.nodes.until_equal("spinner").iter().map(|status| status["term"].as_u64().unwrap()).max().unwrap()
    }

    /// Sets timers while they are off, and then lets all of them run.
    pub fn costs(&self) -> Costs {
        let burst = self.bursts.replace(self.bursts.get() + 1);
        self.change(&self.sampler, Setting::Timers(false));

        let at_start = self.settled_cpu_time();
        self.runtime.block_on(self.set_timers(burst));
        let after_calls = self.settled_cpu_time();

        let began = Instant::now();
        self.change(&self.sampler, Setting::Timers(true));
        self.runtime.block_on(self.until_last_timer(burst));
        let seconds = began.elapsed().as_secs_f64();
        let after_timers = self.settled_cpu_time();

        let each_us = |time: Duration| time.as_secs_f64() * 1e6 / TIMERS as f64;
        Costs {
            call_cpu_us: each_us(after_calls - at_start),
            timer_cpu_us: each_us(after_timers - after_calls),
            timers_per_second: TIMERS as f64 / seconds,
        }
    }

    async fn set_timers(&self, burst: u32) {
        let mut setters = JoinSet::new();
        for first in 0..TIMER_SETTERS {
            let sampler = self.sampler.clone();
            setters.spawn(async move {
                for number in (first..TIMERS).step_by(TIMER_SETTERS) {
                    sampler.call::<()>("remind", (number.to_string(), "now", 0, 0)).await.unwrap();
                }
            });
        }
        setters.join_all().await;

        // The timer that settles this order is the last to run.
        assert!(self.sampler.call::<bool>("place", (burst, 0)).await.unwrap());
    }

    async fn until_last_timer(&self, burst: u32) {
        let order = async || self.sampler.query::<Option<String>>("get-order", ("load", burst)).await.unwrap();
        while !order().await.unwrap().contains("settled") {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn change(&self, service: &Service, setting: Setting) {
        self.runtime.block_on(async { service.admin().change_settings(&[setting], MAX_WORK).await.unwrap() });
    }

    /// The CPU time of all nodes, once they have applied every entry of `sampler`.
    fn settled_cpu_time(&self) -> Duration {
        self.nodes.until_equal("sampler");
        (0..NODES).map(|number| Process(self.nodes.process_id(number)).time()).sum()
    }
}

/// Creates a cluster with the nodes' own binary. They compile the component, since their engine might differ.
fn create(nodes: &Nodes, binary: &str, name: &str, component: &[u8]) {
    let path = nodes.folder().join(format!("{name}.wasm"));
    std::fs::write(&path, component).unwrap();
    let output = std::process::Command::new(binary)
        .args(["create", &nodes.list(name, &[0, 1, 2]), "--as", "admin", "--service", path.to_str().unwrap()])
        .env("ZRAFT_CERTS", nodes.certs())
        .env("XDG_CACHE_HOME", nodes.folder().join("cache"))
        .output()
        .unwrap();
    assert!(output.status.success(), "zraft create: {}", String::from_utf8_lossy(&output.stderr));
}

/// Has each caller repeat a call, which must end with the `expected` error. Returns the answers a second within `time`.
async fn rate(
    service: &Service,
    function: &'static str,
    expected: Option<ErrorKind>,
    callers: usize,
    time: Duration,
) -> f64 {
    let end = Instant::now() + time;
    let mut tasks = JoinSet::new();
    for _ in 0..callers {
        let service = service.clone();
        tasks.spawn(async move {
            let mut count = 0_u32;
            loop {
                let error = service.call::<()>(function, ()).await.err();
                assert_eq!(error.as_ref().map(zraft::Error::kind), expected, "{function}: {error:?}");
                if Instant::now() > end {
                    return count;
                }
                count += 1;
            }
        });
    }
    f64::from(tasks.join_all().await.into_iter().sum::<u32>()) / time.as_secs_f64()
}
