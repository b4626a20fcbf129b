//! One run: starts nodes and clients, injects faults, repairs everything, and checks what the clients saw.
//!
//! Several runs can execute in parallel: names include the process ID, each run has its own subnet 10.77.N.0/24, and
//! nodes start from a copy of the binary. Each run first removes the leftovers of killed runs.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use zraft_test_support::chaos::check::{self, Outcome, Verdict};
use zraft_test_support::chaos::history::{History, Recorder, Workload};
use zraft_test_support::chaos::plan::{Kind, Plan};
use zraft_test_support::chaos::report::{self, RunInfo};
use zraft_test_support::shell;

use crate::admin::Admin;
use crate::archive::{self, samples};
use crate::background::Background;
use crate::clients::Clients;
use crate::nemesis::Nemesis;
use crate::net::{self, Network};
use crate::nodes::{Nodes, RESERVES};
use crate::program::Program;
use crate::scratch::{self, Scratch};
use crate::work::mock::Mock;
use crate::work::{self, ClusterInfo, Target};
use crate::world::{Cluster, World};
use crate::{Options, poison, verdict};

/// How long clients keep running after all faults are over.
const CALM: Duration = Duration::from_secs(10);
/// How long clients then have to finish. After a clock fault, releasing the last held seats can take over a minute.
const FINISH: Duration = Duration::from_secs(300);
/// The log message of a node that has a planted bug.
const INJECTED_BUG_LOG_LINE: &str = "planted on purpose";

/// The nodes, not yet started, and their resources. The field order is the required drop order.
pub struct Stage {
    pub nodes: Nodes,
    pub network: Network,
    pub admin: Admin,
    pub mock: Mock,
    pub scratch: Scratch,
    /// The report directory.
    pub dir: PathBuf,
}

impl Stage {
    pub fn prepare(options: &Options, seed: u64) -> Result<Self, String> {
        check_requirements()?;
        remove_leftovers()?;
        let dir = report_dir(options, seed)?;
        let scratch = Scratch::make()?;
        let count = usize::from(options.nodes) + RESERVES;
        let network = Network::make(count, seed)?;
        let program = Program::with_copy(&options.binary, options.planted.clone(), scratch.path())?;
        let mock = Mock::bind(network.clients_ip())?;
        let nodes = Nodes::prepare(&network, count, program, &mock, &dir, scratch.path())?;
        let admin = Admin::new(&nodes.admin(), nodes.addresses(nodes.all()))?;
        Ok(Self { nodes, network, admin, mock, scratch, dir })
    }
}

/// Executes one run and returns whether it passed.
pub async fn run(options: &Options, seed: u64) -> Result<bool, String> {
    let mut kinds = if options.only.is_empty() { Kind::ALL.to_vec() } else { options.only.clone() };
    let Stage { nodes, network, admin, mock, scratch, dir } = Stage::prepare(options, seed)?;
    if (0..nodes.count()).any(|node| !nodes.disk(node).is_device()) {
        report_skipped(&format!("{} and {} need loop devices", Kind::PowerCut.name(), Kind::ThinDisk.name()))?;
        kinds.retain(|kind| !matches!(kind, Kind::PowerCut | Kind::ThinDisk));
    }
    let mut facts = facts(options, &nodes)?;
    for node in nodes.all() {
        nodes.start(node)?;
    }
    for node in nodes.all() {
        admin.until_answers(node).await?;
        if let Some(bug) = &options.planted
            && !nodes.log(node)?.contains(INJECTED_BUG_LOG_LINE)
        {
            return Err(format!(
                "{} does not have the bug {bug}: build it with the feature `planted`",
                options.binary.display()
            ));
        }
    }
    let start = Instant::now();
    let recorder = Recorder::new(start);
    let addresses = nodes.addresses(0..nodes.count());
    let http_nodes = watch::Sender::new(addresses.clone());
    let target = Target {
        addresses,
        http_nodes: http_nodes.subscribe(),
        tls: nodes.client(),
        admin: nodes.admin(),
        token: nodes.token()?,
        seats: options.seats.clone(),
        mock,
        burst_pause: Duration::from_millis(options.burst_pause_ms),
    };
    work::clusters(&target)?.iter().for_each(|cluster| nodes.precompile(&cluster.backend));
    let poisoned = poison::create(&admin, &target).await?;
    let clients = Clients::start(target, seed, recorder.clone()).await?;
    let clusters = clients.clusters().iter().chain([&poisoned]).map(cluster).collect();
    let world = Rc::new(World::new(nodes, network, admin, clusters, recorder, http_nodes, scratch));
    println!("{} nodes, clusters {}, report in {}", options.nodes, names(&world), dir.display());
    for cluster in &world.clusters {
        archive::turn_on(&world, &cluster.name).await?;
    }
    let poisoning = Background::start(|stop| poison::write(Rc::clone(&world), seed, stop));
    let sampling = Background::start(|stop| samples::collect(Rc::clone(&world), stop));

    let length = Duration::from_secs(options.seconds);
    let plan = Plan::new(seed, kinds.clone(), length);
    let required = if options.sample { &[][..] } else { &kinds };
    let (records, result) = Nemesis::new(Rc::clone(&world), plan, required, start).run(length).await;
    let is_cut_short = result.is_err();
    let mut failures: Vec<String> = result.err().into_iter().collect();
    failures.iter().for_each(|failure| println!("cut short: {failure}"));
    failures.extend(world.nodes.repair());
    let calm_since = start.elapsed();
    println!("{:7.1} s            all faults are over", calm_since.as_secs_f32());
    tokio::time::sleep(CALM).await;
    let history = match tokio::time::timeout(FINISH, clients.finish()).await {
        Ok(Ok(history)) => history,
        Ok(Err(error)) => {
            failures.push(error);
            History::default()
        }
        // Writers that do not end panic sooner, so only reads are missing. The rest can show what broke the cluster.
        Err(_) => {
            failures.push("the clients do not finish".to_owned());
            world.recorder.take()
        }
    };
    let skipped = poisoning.finish().await.map_err(|error| failures.push(error)).unwrap_or_default();
    let samples = sampling.finish().await.map_err(|error| failures.push(error)).unwrap_or_default();
    failures.extend(world.nodes.ended_unexpectedly().err());
    if failures.is_empty() {
        // After a failure the replicas might never converge, and the timeout is long.
        failures.extend(verdict::unequal(&world).await);
    }
    if failures.is_empty() {
        match archive::audit(&world, &samples, &skipped, records.len(), seed).await {
            Ok(audit) => {
                println!("archives: {}", audit.summary);
                facts.push(("archives".to_owned(), audit.summary));
                failures.extend(audit.failures);
            }
            Err(error) => failures.push(error),
        }
    }
    failures.extend(verdict::wrong_in_logs(&world));
    match verdict::without_effect(&kinds, &records) {
        Some(untested) if options.sample => println!("a sample; {untested}"),
        untested => failures.extend(untested.filter(|_| !is_cut_short)),
    }
    failures.extend(verdict::without_success(&history.successes_since(calm_since)));
    let verdicts = check::check(&history);
    failures.extend(verdict::without_operations(&verdicts));
    if let Ok(counts) = check::accounts::check(&Vec::from_iter(history.of(Workload::Accounts))) {
        println!("accounts: {counts}");
        facts.push(("accounts".to_owned(), counts.to_string()));
    }
    let info = RunInfo { seed, nodes: options.nodes.into(), took: start.elapsed(), facts, failures };
    let is_pass = info.is_pass(&verdicts);
    world.nodes.kill_all();
    if !is_pass {
        world.nodes.keep_data()?;
    }
    report::write(&dir, &info, &history, &records, &verdicts).map_err(|error| format!("the report: {error}"))?;
    println!("\n{}", report::summary(&info, history.operations.len(), &records, &verdicts));
    println!("report: {}", dir.display());
    Ok(is_pass)
}

/// Checks the history of an earlier run and returns whether it passed.
pub fn check_again(history: &Path) -> Result<bool, String> {
    let history = History::read(history).map_err(|error| format!("{}: {error}", history.display()))?;
    let verdicts = check::check(&history);
    verdicts.iter().for_each(show_verdict);
    let is_valid = |verdict: &Verdict| matches!(verdict.outcome, Outcome::Valid { .. });
    Ok(verdicts.iter().all(is_valid) && verdict::without_operations(&verdicts).is_empty())
}

/// Removes the leftovers of killed runs. A lock serializes this, since several runs might start at the same time.
fn remove_leftovers() -> Result<(), String> {
    let place = std::env::temp_dir();
    let lock = fs::File::open(&place).and_then(|dir| dir.lock().map(|()| dir));
    let _lock = lock.map_err(|error| format!("cannot lock {}: {error}", place.display()))?;
    net::remove_leftovers()?;
    scratch::remove_leftovers()
}

/// Checks that this machine has everything the harness needs.
fn check_requirements() -> Result<(), String> {
    let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    if !is_root {
        return Err("namespaces and devices need root: run this as root".to_owned());
    }
    if !Path::new("/dev/net/tun").exists() {
        return Err("there is no /dev/net/tun: the kernel needs the module tun".to_owned());
    }
    let tools =
        ["ip", "nsenter", "mkfs.ext4", "losetup", "fstrim", "mount", "umount", "strace", "perl", "env", "kill", "cp"];
    tools.iter().try_for_each(|tool| shell::is_there(tool).then_some(()).ok_or(format!("{tool} is needed: install it")))
}

fn report_dir(options: &Options, seed: u64) -> Result<PathBuf, String> {
    let default_dir = || {
        Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("chaos").join(format!("{seed}-{}", std::process::id()))
    };
    let dir = options.out.clone().unwrap_or_else(default_dir);
    let parent = dir.parent().unwrap_or(Path::new("."));
    let made = fs::create_dir_all(parent).and_then(|()| fs::create_dir(&dir)).and_then(|()| dir.canonicalize());
    made.map_err(|error| format!("the folder for the report, {}: {error}", dir.display()))
}

fn facts(options: &Options, nodes: &Nodes) -> Result<Vec<(String, String)>, String> {
    let fact = |name: &str, value: String| (name.to_owned(), value);
    let kinds = options.only.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(", ");
    Ok(vec![
        fact("zraft", nodes.zraft(&["--version"])?.trim().to_owned()),
        fact("binary", options.binary.display().to_string()),
        fact("seconds of faults", options.seconds.to_string()),
        fact("kinds of faults", if kinds.is_empty() { "all".to_owned() } else { kinds }),
        fact("planted bug", options.planted.clone().unwrap_or_else(|| "none".to_owned())),
    ])
}

fn cluster(info: &ClusterInfo) -> Cluster {
    let mut builds = [std::slice::from_ref(&info.backend), &info.other_backends].concat();
    if info.other_backends.is_empty() {
        builds.push(another_build(&info.backend).into());
    }
    Cluster { name: info.name.clone(), builds }
}

/// Appends an empty custom section to a component, which changes its digest and nothing else.
fn another_build(component: &[u8]) -> Vec<u8> {
    const CUSTOM_SECTION: &[u8] = b"\x00\x06\x05chaos";
    [component, CUSTOM_SECTION].concat()
}

fn names(world: &World) -> String {
    world.clusters.iter().map(|cluster| cluster.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn show_verdict(Verdict { workload, outcome }: &Verdict) {
    match outcome {
        Outcome::Valid { operations } => println!("{workload:10} valid, {operations} operations"),
        Outcome::Violation(what) => println!("{workload:10} VIOLATION: {what}"),
        Outcome::Unknown(why) => println!("{workload:10} UNKNOWN: {why}"),
    }
}

/// Reports what cannot run on this machine, as `.ci/skip.sh` does.
fn report_skipped(reason: &str) -> Result<(), String> {
    println!("SKIPPED: {reason}");
    let Some(path) = std::env::var_os("CI_SKIPS") else { return Ok(()) };
    let file = fs::OpenOptions::new().append(true).open(path);
    file.and_then(|mut file| writeln!(file, "{reason}")).map_err(|error| error.to_string())
}
