//! No copy of a cluster sends its requests again, continues its cursors, or contains its secrets.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::json;
use zraft::client::{Cursor, Start};
use zraft::protocol::{Expiry, MAX_HTTP_BODY_BYTES, OutboundChange};

use super::endpoint::{Attempt, Endpoint};
use super::{COURIER, Cluster, HOUR_MS, KEY, SIGNING, SLOW_ELECTIONS, Site, TOKEN, once};
use crate::archive::{restore, target_setting};
use crate::harness::until;
use crate::http::metric;

/// Goes wherever an echoed secret would go, and shows that a search would find one.
const MARKER: &str = "eD4yN8wS1kOg7MtA3rUz";

/// The request that stays pending in all copies.
const PENDING: u64 = 1;

/// A site whose endpoints count what they get.
struct Watched {
    site: Site,
    carrier: Endpoint,
    post: Endpoint,
    /// Unanswered attempts, whose senders therefore do not retry.
    held: Vec<Attempt>,
    /// What the commands have printed.
    output: RefCell<Vec<u8>>,
}

#[test]
fn no_copy_of_a_cluster_sends_continues_its_cursors_or_has_its_secrets() {
    let mut watched = Watched::start();
    let shop = watched.site.create("shop", COURIER, &[]);
    let [vault, backup] = ["vault", "backup"].map(|name| watched.site.path(name));
    watched.run(&["archive", "on", &shop.list]);

    // Each copy has a pending request, and a push that has not delivered its event.
    shop.push("audit", "post", Start::Now).unwrap();
    shop.push("items", "post", Start::Now).unwrap();
    shop.call("audit", json!(["undelivered"]));
    shop.send("ship", PENDING);
    watched.held.extend([watched.carrier.expect(PENDING), watched.post.next()]);
    watched.echo_secrets(&shop);
    let cursor = now(&shop);
    watched.run(&["backup", &shop.list, &backup]);
    watched.run(&["archive", "status", "--wait", &shop.list]);
    watched.run_tools(&shop);

    let (mut keys, at) = (Vec::new(), cursor.index().to_string());
    for (name, source, options) in
        [("shop-saved", &backup, &[][..]), ("shop-earlier", &vault, &["--peer", "shop", "--at", &at])]
    {
        restore(&watched.site.nodes, name, source, options);
        keys.push(watched.check_new_timeline(name, cursor, &shop));
    }

    // Both of these clusters are sending when they lose their majority.
    let recovered = [("shop", &[][..]), ("shop-saved", &["--keep-indexes"])];
    let cursors = recovered.map(|(name, _)| now(&watched.site.cluster(name, "admin")));
    recovered.iter().for_each(|(name, _)| drop(watched.site.nodes.until_equal(name)));
    watched.lose_the_second_node(recovered);

    let control = watched.site.nodes.list("shop-control", &[0]);
    watched.site.nodes.run_ok(&["create", "--service", COURIER, &control]);
    let control = watched.cluster("shop-control");
    for ((name, _), cursor) in recovered.into_iter().zip(cursors) {
        keys.push(watched.check_new_timeline(name, cursor, &control));
    }
    assert!(keys.iter().enumerate().all(|(at, key)| !keys[..at].contains(key)), "{keys:?}");

    watched.site.nodes.kill(0);
    watched.check_that_no_secret_is_kept();
}

impl Watched {
    fn start() -> Self {
        let (mut site, carrier, post) = (Site::prepare(2), Endpoint::start(), Endpoint::start());
        let secrets = "bearer_token_file = 'token'\nheader_files.x-api-key = 'key'\nsigning_secret_file = 'signing'";
        let endpoints = carrier.settings("carrier", secrets) + &post.settings("post", secrets);
        // A tool might look for the endpoints of a project.
        site.write_file("endpoints.toml", &endpoints);
        fs::create_dir(site.path("vault")).unwrap();
        site.nodes.set_variables(&[("RUST_LOG", "debug")]);
        site.start(&format!("{SLOW_ELECTIONS}{}\n{endpoints}", target_setting(&site.path("vault"))));
        Self { site, carrier, post, held: Vec::new(), output: RefCell::default() }
    }

    /// A client that asks the first node.
    fn cluster(&self, name: &str) -> Cluster {
        let mut cluster = self.site.cluster(name, "admin");
        cluster.peers.truncate(1);
        cluster
    }

    fn run(&self, arguments: &[&str]) {
        let output = self.site.nodes.command(arguments).current_dir(self.site.nodes.folder()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        self.output.borrow_mut().extend([output.stdout, output.stderr].concat());
    }

    /// The endpoint repeats the request's headers: in a failure, in a final response, and where a response is cut off.
    fn echo_secrets(&self, shop: &Cluster) {
        let echo = |status, padding: &str| {
            let attempt = self.carrier.expect(2);
            let headers = format!("x-echo: {}\r\nset-cookie: key={KEY}\r\n", attempt.head.join(" "));
            let body = format!("{padding}{KEY} {SIGNING} {}", json!(attempt.head));
            assert!(body.contains(TOKEN));
            attempt.answer_with(status, &format!("{headers}x-marker: {MARKER}\r\n"), &format!("{body} {MARKER}"));
        };

        shop.send("ship", 2);
        echo(200, &".".repeat(MAX_HTTP_BODY_BYTES - KEY.len() + 1));
        let cut = shop.outcome(2)["body"].as_str().unwrap().to_owned();
        assert_eq!(cut.trim_start_matches('.'), "*".repeat(KEY.len() - 1));

        shop.send("ship", 2);
        echo(500, "");
        echo(401, "");
        until("the handler has committed", || shop.outcome(2)["runs"] == 2);
    }

    /// Runs the commands that show the cluster's data, and those that run its calls again.
    fn run_tools(&self, shop: &Cluster) {
        let list = shop.list.as_str();
        self.site.write_file("samples", &format!("user ann\nwrite ship [3, \"/\", {HOUR_MS}]\nwait 2000\n"));
        for arguments in [
            &["component", "check", COURIER, "--samples", "samples", "--steps", "5"][..],
            &["replay", "vault"],
            &["replay", "vault", "--with", COURIER],
            &["replay", "backup", "--export", "-"],
            &["data", "export", list],
            &["query", list, "outcome", "2"],
            &["status", list, "--json"],
            &["timers", list, "--json"],
            &["requests", list, "--json"],
            &["push", "list", list, "--json"],
            &["outbound", list, "--json"],
        ] {
            self.run(arguments);
        }

        // The endpoint gets each request of the canary's calls once, from the leader.
        let follower = shop.peers[1 - self.site.nodes.leader("shop")].to_string();
        let nodes = &self.site.nodes;
        std::thread::scope(|scope| {
            let arguments = ["upgrade", &follower, "--service", COURIER, "--canary", "--commands", "3"];
            let canary = scope.spawn(move || nodes.run_ok(&arguments));
            (100..).take_while(|_| !canary.is_finished()).for_each(|id| self.round_trip(shop, id));
        });
        self.round_trip(shop, 4);
    }

    /// Shows that a request gets through, and that no other has arrived before its outcome.
    fn round_trip(&self, cluster: &Cluster, id: u64) {
        cluster.send("ship", id);
        self.carrier.expect(id).answer(200, "");
        assert_eq!(cluster.outcome(id), once(Some(200), ""));
        self.carrier.assert_quiet();
        self.post.assert_quiet();
    }

    fn lose_the_second_node(&mut self, recovered: [(&str, &[&str]); 2]) {
        (0..2).for_each(|number| self.site.nodes.kill(number));
        self.run(&["replay", "data-0", "--peer", "shop"]);
        self.run(&["store", "dump", "data-0"]);
        for (name, options) in recovered {
            self.run(&[&["store", "recover", "data-0", "--yes", "--peer", name], options].concat());
        }
        self.site.settings = self.site.settings.replace(SLOW_ELECTIONS, "");
        self.site.start_node(0);
    }

    /// Checks that a cluster ends its cursors, and sends only once it is resumed. Returns the key of a new request.
    fn check_new_timeline(&mut self, name: &str, old: Cursor, control: &Cluster) -> String {
        let copy = self.cluster(name);
        for stream in ["notes", "items"] {
            copy.assert_expired(stream, Start::After(old), Expiry::Timeline);
        }
        assert_eq!(copy.follow("audit", Start::Oldest).next_json(), ["undelivered"], "its events are kept");

        let id = 1_000 + self.held.len() as u64;
        copy.send("ship", id);
        let status = copy.outbound();
        assert!(status.is_paused);
        let will_stop: Vec<_> = status.pushes.iter().map(|push| push.stopped.is_some()).collect();
        assert_eq!(will_stop, [false, true], "the operator sees that before resuming");
        assert!(status.pushes[1].stopped.as_ref().unwrap().contains("still stopped after sending has resumed"));
        let sample = format!("cluster_sending_paused{{cluster=\"{name}\"}}");
        let leader = self.site.nodes.address(self.site.nodes.leader(name)).as_str();
        until("its sender has seen the state", || metric(leader, &sample) == Some(1.0));
        self.round_trip(control, id + 1);

        let resumed_at = Instant::now();
        copy.change(OutboundChange::Resume).unwrap();
        let mut attempts = [self.carrier.next(), self.carrier.next()];
        attempts.sort_by_key(|attempt| attempt.body.len());
        let ([pending, new], pushed) = (attempts, self.post.next());
        assert!([&pending, &new, &pushed].iter().all(|attempt| attempt.arrived_at > resumed_at));
        assert_eq!((pending.key(), &new.body), (self.held[0].key(), &id.to_string()));
        assert_eq!(pushed.header("webhook-id"), self.held[1].header("webhook-id"));

        // The receiver of a table might have changes that the table has lost.
        let stopped = copy.outbound().pushes.remove(1).stopped.expect("it is listed as stopped at once");
        assert!(stopped.contains("restore"), "{stopped}");

        let key = new.key();
        new.answer(200, "");
        until("the response is in the log", || copy.outbound().pending == 1);
        self.held.extend([pending, pushed]);
        key
    }

    fn check_that_no_secret_is_kept(&self) {
        fs::write(self.site.path("output"), &*self.output.borrow()).unwrap();
        for place in ["node-0.log", "node-1.log", "output", "data-0", "data-1", "backup", "vault"] {
            let contents: Vec<_> =
                files(Path::new(&self.site.path(place))).iter().map(|it| fs::read(it).unwrap()).collect();
            let texts: Vec<_> = contents.iter().map(|bytes| String::from_utf8_lossy(bytes)).collect();
            // A part of a secret is too much.
            let has = |secret: &str| texts.iter().any(|text| text.contains(&secret[..12]));
            assert_eq!([TOKEN, KEY, &SIGNING["whsec_".len()..]].map(has), [false; 3], "{place}");
            assert!(place.ends_with(".log") || has(MARKER), "{place}");
        }
    }
}

fn now(cluster: &Cluster) -> Cursor {
    cluster.wait(cluster.light().streams()).unwrap().now
}

/// All files at a path, except compiled code.
fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(_) if path.ends_with("compiled") => Vec::new(),
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}
