//! `zraft upgrade`: upgrades a cluster to another component, or tests the upgrade with a canary.

mod activity;
mod backend;
mod canary;
pub(in crate::cli) mod plan;
mod waves;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use crate::cli::common::component_file::{COMPILING, component_progress, read_component};
use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::input::{bytes_of, confirm};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::printable::in_line;
use crate::cli::common::progress;
use crate::cli::common::runtime::block_on;
use crate::cli::common::selection::{Selected, Selection};
use crate::cli::common::units::exact_time;
use crate::cli::operate::outbound::pause::warn_if_paused;
use crate::cli::operate::upgrade::backend::NewBackend;
use crate::cli::operate::upgrade::waves::Waves;
use crate::client::{Client, ClusterAdmin, MembershipError, SessionError};
use crate::description::{self, Description, UpgradeArgument};
use crate::feature_level::FeatureLevel;
use crate::interface::{Interface, breaking};
use crate::protocol::pending_work::LEADER_TOO_OLD;
use crate::protocol::{
    CanaryReport, MAX_CANARY_MS, MAX_MIGRATION_BYTES, RequestError, UpgradePlan, UpgradeRefusal, UpgradeTarget,
};
use crate::server::node::parse_millis;
use crate::tools::project::{is_described, is_service};
use crate::types::{Digest, Index, PeerId};

#[derive(Debug, Args)]
pub(in crate::cli) struct Upgrade {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port. With --canary, the first one that does
    /// not lead runs the canary.
    #[arg(required_unless_present = "pattern")]
    peers: Option<Peers>,
    #[command(flatten)]
    selection: Selection,
    /// With --match, how long the clusters of each wave run before they are checked, in milliseconds. The waves have one
    /// cluster, a tenth, and the rest. A refusal, a cluster that does not serve or a function that crashes stops them.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 5_000, conflicts_with = "peers")]
    pause_ms: u64,
    /// With --match, continue even if this function crashes with the new component. Can be repeated.
    #[arg(long, value_name = "FUNCTION", conflicts_with = "peers")]
    allow_crash: Vec<String>,
    /// The new component: a file, or a bundled one (`kv`, `lock`, `queue`, `counter`, `seats`).
    #[arg(long, visible_alias = "service", value_name = "FILE")]
    backend: PathBuf,
    /// Argument for the new component's migration; `-` reads standard input.
    #[arg(long, value_name = "DATA", allow_hyphen_values = true)]
    migrate: Option<OsString>,
    /// Allow the loss of this data: a table, a kind of timer, a field as `table.field`, a field of a backend's state as
    /// the trial names it, or a stream with events that a push has yet to deliver. `description` allows a service without
    /// one, and `migration/NAME` one that lacks a migration which has run. Can be repeated.
    #[arg(long, value_name = "NAME")]
    drop: Vec<String>,
    /// Only print what the upgrade would change. Exits 1 if it would be refused. A backend is tried on a copy of its
    /// state, as before every upgrade.
    #[arg(long, conflicts_with = "canary")]
    dry_run: bool,
    /// Do not try a backend on a copy of its state first. Nothing then notices if the new build drops a field, or cannot
    /// restore its own snapshots.
    #[arg(long, conflicts_with = "canary")]
    skip_trial: bool,
    /// Refuse the upgrade, and exit 1, if it would break clients of the current component. A backend is judged by samples
    /// of the calls since its nodes have started. Exits 3 if there are none, or a peer does not answer.
    #[arg(long, conflicts_with = "canary")]
    deny_breaking: bool,
    /// Test the upgrade without performing it: run the new component next to the current one, on a copy of its state
    /// and with the same commands, and print each result that differs. Exits 1 if there are any.
    #[arg(long, conflicts_with = "pattern")]
    canary: bool,
    /// End the canary after this many commands.
    #[arg(long, value_name = "N", default_value_t = 1000, requires = "canary")]
    commands: u64,
    /// End the canary after this time in milliseconds, at most one hour.
    #[arg(long, value_name = "MS", default_value_t = 60_000, requires = "canary",
        value_parser = parse_canary_time)]
    canary_ms: u64,
    /// Timeout in milliseconds. Compiling the component on all nodes may take minutes.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 360_000, conflicts_with = "canary")]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

fn parse_canary_time(text: &str) -> Result<u64, String> {
    match parse_millis(text)? {
        ms @ 1..=MAX_CANARY_MS => Ok(ms),
        _ => Err(format!("it must be between 1ms and {}", exact_time(MAX_CANARY_MS))),
    }
}

/// How long a cluster may take to answer before the first wave. One that does not stops them all.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the upgrade of a backend waits for a plan that nobody has asked for.
const OPTIONAL_PLAN_TIMEOUT: Duration = Duration::from_secs(5);

const TRYING: &str = "the leader compiles the component, and tries it on a copy of the state";

/// The component that clusters are upgraded to.
struct New {
    component: Bytes,
    digest: Digest,
    migration: Option<Bytes>,
    kind: NewKind,
}

/// How the upgrade to a component is planned.
enum NewKind {
    Backend(Box<NewBackend>),
    Service(UpgradeTarget, Interface),
    /// Without a new description there is nothing to prepare, and the upgrade itself refuses what it must.
    UnplannedService,
}

/// What an upgrade is expected to change. It is empty if no plan was needed.
#[derive(Default)]
struct Preview {
    /// The component from which the plan starts.
    from: Option<Digest>,
    plan: UpgradePlan,
    /// The changes that break deployed clients.
    breaking: Vec<String>,
    /// Set if the cluster needs no consent, and would pass it on to its backend as the argument of the migration.
    omits_consent: bool,
    /// Whether a backend was tried on its state.
    is_tried: bool,
    /// What a backend would lose without consent, or why it could not be tried.
    warnings: Vec<String>,
}

impl Upgrade {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let component = read_component(&self.backend)?;
        let migration = self.migration()?;
        if let Some(peers) = self.peers.as_ref().filter(|_| self.canary) {
            let (peer, report) = block_on(self.run_canary(peers, component, migration))?;
            return canary::show(&report, &peer, output);
        }

        block_on(async {
            let new =
                New { digest: Digest::of(&component), kind: self.kind_of(&component).await?, component, migration };
            let client = self.identity.client()?;
            match &self.peers {
                Some(peers) => self.upgrade_one(&client, peers, &new, output).await,
                None => self.upgrade_all(&client, &new, output).await,
            }
        })
    }

    async fn kind_of(&self, component: &Bytes) -> Result<NewKind, Failure> {
        if !is_service(component) {
            let backend = NewBackend::new(component.clone());
            if !self.needs_plan() || !backend.is_service().await? {
                return Ok(NewKind::Backend(Box::new(backend)));
            }
        }
        if !self.needs_plan() && !is_described(component) {
            return Ok(NewKind::UnplannedService);
        }
        let (target, interface) = plan::target(component, self.drop.clone())?;
        Ok(NewKind::Service(target, interface))
    }

    fn needs_plan(&self) -> bool {
        self.dry_run || self.deny_breaking || !self.drop.is_empty()
    }

    async fn upgrade_all(&self, client: &Client, new: &New, output: Output) -> Result<(), Failure> {
        let pause = (!self.dry_run).then(|| Duration::from_millis(self.pause_ms));
        let waves =
            Waves { client, selection: &self.selection, component: new.digest, pause, allowed: &self.allow_crash };
        let is_new_service = is_service(&new.component);
        let upgrade = async |cluster: &Selected| self.upgrade_one(client, &cluster.peers, new, cluster.output).await;
        let check = async |cluster: &Selected| {
            let admin = cluster.peers.admin(client);
            self.check_kind(&admin, is_new_service).await?;
            if self.dry_run && is_new_service {
                return upgrade(cluster).await;
            }
            let preview = self.preview(client, &admin, new).await?;
            if !self.dry_run {
                // The output for JSON prints no plan. Each upgrade prints its own.
                return self.show(&preview, Output::new(true));
            }

            if let Some(current) = cluster.component {
                let json = json!({
                    "from": current.to_string(), "backend": new.digest.to_string(), "changes": preview.plan.changes,
                    "breaking": preview.breaking, "warnings": preview.warnings,
                });
                cluster.output.result(format_args!("dry run: it runs the backend {current}"), &json);
            }
            self.show(&preview, cluster.output)?;
            self.warn(&preview, &cluster.peers).await
        };
        waves.run(check, &upgrade, output).await
    }

    /// Fails unless the cluster answers, and runs the same kind of component.
    async fn check_kind(&self, admin: &ClusterAdmin, is_new_service: bool) -> Result<(), Failure> {
        let timeout = self.timeout().min(CHECK_TIMEOUT);
        admin.get_conf(timeout).await?;
        let runs_service = match admin.current_service(timeout).await {
            Ok(_) => true,
            // That is how a peer says that it has no interface.
            Err(SessionError::Failed(RequestError::Invalid { .. })) => false,
            Err(error) => return Err(error.into()),
        };
        match (runs_service, is_new_service) {
            (true, false) => Err(Failure::failed("it runs a service, which cannot become a backend")),
            (false, true) => Err(Failure::failed("it runs a backend, which cannot become a service")),
            _ => Ok(()),
        }
    }

    async fn upgrade_one(&self, client: &Client, peers: &Peers, new: &New, output: Output) -> Result<(), Failure> {
        let admin = peers.admin(client);
        if self.dry_run && matches!(new.kind, NewKind::Backend(_)) {
            self.check_kind(&admin, false).await?;
        }
        let preview = self.preview(client, &admin, new).await?;
        self.show(&preview, output)?;
        self.warn(&preview, peers).await?;
        if self.dry_run {
            report_dry_run(new, &preview, output);
            return Ok(());
        }

        if let NewKind::Service(target, _) = &new.kind
            && preview.plan.needs_preparation
        {
            plan::prepare(&admin, target.clone(), self.timeout()).await?;
        }
        let migration = match &new.migration {
            Some(argument) if preview.omits_consent => UpgradeArgument::decode(argument).migration,
            argument => argument.clone(),
        };
        let index = self.upgrade(client, &admin, &preview, new.component.clone(), migration).await?;
        report(peers, new.digest, index, &preview, output);
        if let NewKind::Service(..) = new.kind {
            warn_if_paused(client, peers).await;
        }
        Ok(())
    }

    /// Prints what would change, and fails if that is refused.
    fn show(&self, preview: &Preview, output: Output) -> Result<(), Failure> {
        plan::show(&preview.plan, output)?;
        if preview.is_tried && !self.deny_breaking {
            // They follow with the other warnings of the trial.
            return Ok(());
        }
        plan::show_breaking(&preview.breaking, self.deny_breaking, output)
    }

    /// Prints the warnings of a trial, and asks at a terminal whether to upgrade anyway.
    async fn warn(&self, preview: &Preview, peers: &Peers) -> Result<(), Failure> {
        let breaking = preview.breaking.iter().filter(|_| preview.is_tried);
        let breaking = breaking.map(|call| format!("the upgrade breaks clients of {call}"));
        let warnings: Vec<_> = preview.warnings.iter().cloned().chain(breaking).collect();
        if warnings.is_empty() {
            return Ok(());
        }

        for warning in &warnings {
            complain(format_args!("warning: {peers}: {}", in_line(warning.as_bytes())));
        }
        if !self.dry_run {
            confirm(&format!("Upgrade {peers} anyway?")).await
        } else if preview.is_tried {
            Ok(())
        } else {
            Err(Failure::unfinished("the dry run could not try the upgrade, so it might still fail or lose data"))
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// Encodes `--migrate` and `--drop` as the argument of the upgrade.
    fn migration(&self) -> Result<Option<Bytes>, Failure> {
        let migration = self.migrate.clone().map(bytes_of).transpose()?.map(Bytes::from);
        let migration = UpgradeArgument { drop: self.drop.clone(), migration }.encode();
        if migration.as_ref().is_some_and(|migration| migration.len() > MAX_MIGRATION_BYTES) {
            return Err(Failure::usage(format!("--migrate takes at most {MAX_MIGRATION_BYTES} bytes")));
        }
        Ok(migration)
    }

    async fn run_canary(
        &self,
        peers: &Peers,
        component: Bytes,
        migration: Option<Bytes>,
    ) -> Result<(PeerId, CanaryReport), Failure> {
        let client = self.identity.client()?;
        let admin = peers.admin(&client);
        let size_bytes = component.len() as u64;
        let running = admin.canary(component, migration, self.commands, Duration::from_millis(self.canary_ms));
        Ok(progress::during(running, async || component_progress(&client, size_bytes, "the canary runs")).await?)
    }

    async fn preview(&self, client: &Client, admin: &ClusterAdmin, new: &New) -> Result<Preview, Failure> {
        match &new.kind {
            NewKind::Backend(_) if self.skip_trial && self.deny_breaking => {
                Err(Failure::usage("--deny-breaking needs the trial of a backend: remove --skip-trial"))
            }
            NewKind::Backend(backend) => {
                let preview = self.preview_backend(admin, backend).await?;
                if self.skip_trial { Ok(preview) } else { self.add_trial(client, admin, new, preview).await }
            }
            NewKind::Service(target, interface) => self.preview_service(admin, target, interface).await,
            NewKind::UnplannedService => Ok(Preview::default()),
        }
    }

    async fn preview_backend(&self, admin: &ClusterAdmin, backend: &NewBackend) -> Result<Preview, Failure> {
        let timeout = if self.needs_plan() { self.timeout() } else { self.timeout().min(OPTIONAL_PLAN_TIMEOUT) };
        let pending = match admin.pending_work(timeout).await {
            Ok(Some(pending)) => pending,
            Ok(None) => {
                complain(format_args!("{LEADER_TOO_OLD}"));
                return Ok(Preview { omits_consent: true, ..Preview::default() });
            }
            Err(error) if self.needs_plan() => return Err(error.into()),
            // The upgrade might be the fix for a machine that does not answer.
            Err(error) => {
                complain(format_args!("warning: cannot check whether the upgrade loses events or timers: {error}"));
                return Ok(Preview::default());
            }
        };
        let plan = backend.plan(&pending, &self.drop).await?;
        Ok(Preview { plan, omits_consent: pending.level < FeatureLevel::KEPT_EVENTS, ..Preview::default() })
    }

    async fn add_trial(
        &self,
        client: &Client,
        admin: &ClusterAdmin,
        new: &New,
        mut preview: Preview,
    ) -> Result<Preview, Failure> {
        let size_bytes = new.component.len() as u64;
        let trying = admin.try_upgrade(new.component.clone(), new.migration.clone(), self.timeout());
        let trial = progress::during(trying, async || component_progress(client, size_bytes, TRYING)).await?;

        let is_needless = trial.from.is_none() && trial.changes.is_empty();
        if self.deny_breaking && trial.breaking.is_none() && !is_needless {
            for note in trial.changes.iter().chain(&trial.warnings).chain(&trial.refusals) {
                complain(format_args!("- {}", in_line(note.as_bytes())));
            }
            return Err(Failure::unfinished(
                "nothing was changed: --deny-breaking found no call to try, or could not try them all. It needs a \
                 leader of version 0.6.0, an answer from every peer, and calls since the nodes have started or last \
                 handed the backend over",
            ));
        }

        if !trial.has_run && !trial.refusals.is_empty() {
            let reason = in_line(trial.refusals.join("; ").as_bytes());
            return Err(Failure::failed(format!("a strict upgrade needs a trial, so nothing was changed: {reason}")));
        }

        preview.breaking = trial.breaking.unwrap_or_default();
        preview.plan.changes.extend(trial.changes);
        preview.plan.refusals.extend(trial.refusals);
        for name in &self.drop {
            let consent = format!("--drop {name} allows");
            if trial.has_run && !preview.plan.changes.iter().any(|change| change.contains(&consent)) {
                preview.plan.changes.push(format!("--drop {name} matches nothing that this upgrade loses"));
            }
        }
        Ok(Preview { from: trial.from, is_tried: trial.has_run, warnings: trial.warnings, ..preview })
    }

    async fn preview_service(
        &self,
        admin: &ClusterAdmin,
        target: &UpgradeTarget,
        interface: &Interface,
    ) -> Result<Preview, Failure> {
        // This comes first, so that any upgrade that outdates the plan also changes it.
        let (from, current) = admin.current_service(self.timeout()).await?;
        let (plan, described) = admin.plan_with_description(target.clone(), self.timeout()).await?;

        let next = target.description.as_deref().map(Description::parse).transpose();
        let next = next.map_err(|error| Failure::failed(error.to_string()))?;
        let mut breaking = breaking::changes(&current, interface);
        breaking.extend(description::breaking::changes(&described.unwrap_or_default(), &next.unwrap_or_default()));
        Ok(Preview { from: Some(from), plan, breaking, ..Preview::default() })
    }

    /// Returns the entry from which the cluster runs the component, or `None` if it did so already.
    async fn upgrade(
        &self,
        client: &Client,
        admin: &ClusterAdmin,
        preview: &Preview,
        component: Bytes,
        migration: Option<Bytes>,
    ) -> Result<Option<Index>, Failure> {
        let size_bytes = component.len() as u64;
        let upgrading = admin.propose_upgrade(preview.from, component, migration, self.timeout());
        let upgraded = progress::during(upgrading, async || component_progress(client, size_bytes, COMPILING)).await;

        if preview.plan.needs_preparation
            && let Err(MembershipError::Failed(RequestError::NotUpgraded(UpgradeRefusal::Changed { .. }))) = upgraded
        {
            // If this fails, the preparation expires by itself.
            let _ = plan::abandon(admin, self.timeout()).await;
        }
        Ok(upgraded?)
    }
}

fn report(peers: &Peers, digest: Digest, index: Option<Index>, preview: &Preview, output: Output) {
    let text = match index {
        Some(index) => format!("the cluster of {peers} runs {digest} from entry {index} on"),
        None => format!("the cluster of {peers} already runs {digest}"),
    };
    output.result(
        text,
        &json!({
            "backend": digest.to_string(), "index": index.map(|index| index.0), "changes": preview.plan.changes,
            "breaking": preview.breaking, "warnings": preview.warnings,
        }),
    );
}

fn report_dry_run(New { digest, kind, .. }: &New, preview: &Preview, output: Output) {
    let Preview { plan, breaking, warnings, is_tried, .. } = preview;
    let text = if *is_tried {
        "dry run: nothing was changed; the new backend takes over the state, and restores its own snapshot"
    } else if let NewKind::Backend(_) = kind {
        "dry run: nothing was changed; the new backend was not tried on the state"
    } else if plan.needs_preparation {
        "dry run: the descriptions allow this upgrade, which will also check the rows"
    } else {
        "dry run: the descriptions allow this upgrade"
    };
    let json =
        json!({ "backend": digest.to_string(), "changes": plan.changes, "breaking": breaking, "warnings": warnings });
    output.result(text, &json);
}
