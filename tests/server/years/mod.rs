//! Takes three nodes and a running client through eleven years, with an operator who does only what the warnings say.
//!
//! All processes share one wall clock, which jumps to each moment at which a warning is due. The test finds these
//! moments in the files of each machine, so a warning that comes some minutes late fails it.
//!
//! The first CA is replaced after its own warning, on day 360. The second one is replaced when a new certificate would
//! outlive it. Both expire during the campaign.

mod app;
mod deadlines;
mod operator;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use self::app::App;
use self::deadlines::{Deadline, Kind};
use self::operator::command_in;
use self::site::{DAY_S, Machine, NODES, Signing, Site, eventually, eventually_within, require, text};
use crate::harness::MAX_WORK;

const CAMPAIGN_S: i64 = 11 * 366 * DAY_S;

/// The clock stops this long after a warning is due, so that certificates that were issued together are due together.
const SLACK_S: i64 = 300;

/// How long running nodes doubt a jump of their clocks.
const DOUBT: Duration = Duration::from_secs(300);

/// How far the cluster's time may differ from the clock.
const MAX_SKEW_S: i64 = 10;

#[test]
#[ignore = "long: seven minutes; needs libfaketime and curl"]
fn nodes_with_their_own_certificates() {
    // The client is this test, in a process with the shifted clock.
    if let Ok(nodes) = std::env::var(app::NODES_VARIABLE) {
        return app::run(&nodes);
    }

    let mut campaign = Campaign::begin(Signing::ByCa);
    campaign.pass_the_years();
    campaign.until_time_follows(DOUBT + MAX_WORK);
    campaign.end();
}

#[test]
#[ignore = "long: five minutes; needs libfaketime and curl"]
fn nodes_with_an_issuer() {
    let mut campaign = Campaign::begin(Signing::ByIssuer);
    campaign.pass_the_years();
    campaign.end();
}

struct Campaign {
    app: App,
    site: Site,
    seen: BTreeSet<Kind>,
}

/// What the operator sees at one moment.
#[derive(Debug)]
struct Survey {
    warnings: Vec<(Machine, String)>,
    /// When the first certificate that a node presents expires.
    expires_s: i64,
    leader: Option<Machine>,
}

impl Campaign {
    fn begin(signing: Signing) -> Self {
        let site = Site::start(signing);
        site.run(Machine::Thief, &format!("status --as eve {}", site.address_list()));
        operator::revoke(&site, "eve");
        Self { app: App::start(&site), site, seen: BTreeSet::new() }
    }

    fn pass_the_years(&mut self) {
        let end_s = self.site.now_s() + CAMPAIGN_S;
        self.visit();
        while self.site.now_s() < end_s {
            let next_s = self.next_stop_s();
            self.site.set_time(next_s);
            self.visit();
        }

        let all = [Kind::Own, Kind::EarlierCa, Kind::Ca, Kind::List, Kind::OutlivedCa];
        assert_eq!(self.seen, BTreeSet::from(all));
    }

    /// Restarts the nodes, which then know only their files, and believe their clocks.
    fn end(mut self) {
        for number in 0..NODES {
            self.site.restart_node(number);
        }
        self.visit();
        self.until_time_follows(MAX_WORK);
        self.app.finish();
    }

    fn next_stop_s(&self) -> i64 {
        let max_step_s = match self.site.signing {
            Signing::ByCa => 365 * DAY_S,
            // A node needs a moment to sign a certificate, which it does while the last one has 60 days left.
            Signing::ByIssuer => 55 * DAY_S,
        };
        let due = deadlines::all(&self.site).into_iter().map(|deadline| deadline.due_s + SLACK_S);
        due.fold(self.site.now_s() + max_step_s, i64::min)
    }

    /// Follows the warnings that are due, and checks that everything works.
    fn visit(&mut self) {
        self.check_https();
        let mut due = deadlines::all(&self.site);
        due.retain(|deadline| deadline.due_s <= self.site.now_s());

        let mut followed: Vec<String> = Vec::new();
        if !due.is_empty() {
            for warning in eventually(|| self.announcements(&due)).values() {
                let commands = operator::follow(&self.site, warning);
                if commands.len() > 1 {
                    self.seen.insert(Kind::OutlivedCa);
                }
                followed.extend(commands);
            }
            self.seen.extend(due.iter().map(|deadline| deadline.kind));
        }
        eventually(|| self.is_settled(&followed));

        self.app.until_it_writes();
        self.check_https();
        self.check_lockout();

        // A log cannot take a warning back, but would repeat it at the next stop.
        for warning in self.app.warnings() {
            assert!(followed.iter().any(|command| command == command_in(&warning)), "it is not due: {warning}");
        }
        self.app.forget_warnings();
    }

    /// Returns a warning for each command, once all these deadlines are announced.
    fn announcements(&self, due: &[Deadline]) -> Result<BTreeMap<String, String>, String> {
        let mut warnings = self.survey()?.warnings;
        warnings.extend(self.app.warnings().into_iter().map(|warning| (Machine::App, warning)));

        let mut found = BTreeMap::new();
        for deadline in due {
            let matching = || warnings.iter().filter(|(_, warning)| deadline.is_announced_by(warning));
            let own = matching().find(|(source, _)| *source == deadline.holder);
            let (_, warning) = own.ok_or_else(|| format!("nothing announces {deadline:?}: {warnings:#?}"))?;

            // Nobody might read a client's log.
            let is_in_status = matching().any(|(source, _)| matches!(source, Machine::Node(_)));
            require(is_in_status, || format!("no node announces {deadline:?}: {warnings:#?}"))?;
            found.insert(command_in(warning).to_owned(), warning.clone());
        }
        Ok(found)
    }

    /// Succeeds once no warning is about certificates, and those of the nodes last beyond the next stop.
    fn is_settled(&self, followed: &[String]) -> Result<(), String> {
        let survey = self.survey()?;
        for (source, warning) in &survey.warnings {
            // A follower that the client has left remembers its old certificate, but not until the next stop.
            let is_remembered = survey.leader != Some(*source)
                && warning.contains("recent client")
                && followed.iter().any(|command| warning.contains(command));
            let is_relevant = ["cert", "revocation"].iter().any(|word| warning.contains(word));
            require(is_remembered || !is_relevant, || format!("{source:?} still warns: {warning}"))?;
        }
        require(survey.expires_s > self.next_stop_s() + DAY_S, || format!("a node has not renewed: {survey:#?}"))
    }

    fn survey(&self) -> Result<Survey, String> {
        let output = self.site.zraft(Machine::Admin, &format!("status --json {}", self.site.address_list()));
        require(output.status.success(), || format!("zraft status fails: {output:?}"))?;

        let warnings = text(&output.stderr).lines().map(|line| (Machine::Admin, line.to_owned())).collect();
        let mut survey = Survey { warnings, expires_s: i64::MAX, leader: None };
        for (number, line) in text(&output.stdout).lines().enumerate() {
            let status: Value = serde_json::from_str(line).unwrap();
            for warning in status["warnings"].as_array().unwrap() {
                survey.warnings.push((Machine::Node(number), warning.as_str().unwrap().to_owned()));
            }
            survey.expires_s = survey.expires_s.min(status["certificate_expires_ms"].as_i64().unwrap() / 1000);
            if status["peers"][0]["role"] == "leader" {
                survey.leader = Some(Machine::Node(number));
            }
        }
        Ok(survey)
    }

    /// Unlike zraft, curl checks the dates of the root.
    fn check_https(&self) {
        let mut curl = self.site.command(Machine::Browser, "curl");
        curl.args(["--silent", "--show-error", "--fail", "--fail-early", "--cacert", "certs/ca.pem"]);
        curl.args(self.site.addresses.iter().map(|address| format!("https://{address}/livez")));

        let output = curl.output().expect("curl is installed");
        assert!(output.status.success(), "on day {}: {}", self.site.day(), text(&output.stderr));
    }

    fn check_lockout(&self) {
        eventually(|| {
            let output = self.site.zraft(Machine::Thief, &format!("status --as eve {}", self.site.address_list()));
            let answers = text(&output.stdout);
            assert!(!answers.contains("engine"), "a revoked identity is let in on day {}: {answers}", self.site.day());
            require(answers.matches("refused our certificate").count() == NODES, || format!("{output:?}"))
        });
    }

    /// Waits until a new entry has the time of the clock, and no node complains of one.
    fn until_time_follows(&self, limit: Duration) {
        let peers = self.site.peer_list();
        eventually_within(limit, || {
            // The backend prints a line for this command, which is recorded with the time of its entry.
            let command = r#"{"action":{"fill":{"accounts":1,"note_bytes":0}}}"#;
            let before_s = self.site.now_s();
            self.site.run(Machine::Admin, &format!("write {peers} {command} --timeout-ms 30s"));
            let logs = text(&self.site.run(Machine::Admin, &format!("logs --json {peers}")).stdout);

            let times =
                logs.lines().filter_map(|line| serde_json::from_str::<Value>(line).unwrap()["time_ms"].as_i64());
            let time_s = times.max().unwrap_or(0) / 1000;
            assert!(time_s <= self.site.now_s() + MAX_SKEW_S, "the cluster is ahead: {logs}");
            require(time_s >= before_s - MAX_SKEW_S, || format!("the cluster is {} s behind", before_s - time_s))?;

            let warnings = self.survey()?.warnings;
            require(warnings.iter().all(|(_, warning)| !warning.contains("clock")), || format!("{warnings:#?}"))
        });
    }
}
