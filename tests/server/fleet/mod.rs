//! Tests nodes that know each other through `seed_nodes`.

mod deletions;
mod dying_nodes;
mod issuer;
mod many_clusters;
mod moves;
mod names;
mod relay;
mod resources;
mod restore;
mod waves;

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use zraft_test_support::launch;

use crate::api::Api;
use crate::harness::{KV, Nodes, until};

/// Nodes that serve HTTP, and whose seed is the first of them. Commands know only that one.
pub struct Fleet {
    pub nodes: Nodes,
    zones: &'static str,
}

impl Fleet {
    /// Starts a node for each letter, which names its zone.
    pub fn start(zones: &'static str) -> Self {
        let mut fleet = Self::prepare(zones);
        (0..zones.len()).for_each(|number| fleet.start_node(number, ""));
        fleet.until_up(zones.len());
        fleet
    }

    fn prepare(zones: &'static str) -> Self {
        let mut nodes = Nodes::prepare(zones.len());
        nodes.run_ok(&["cert", "token-key"]);
        nodes.set_variables(&[("ZRAFT_NODES", nodes.address(0).to_string().leak())]);
        Self { nodes, zones }
    }

    fn start_node(&mut self, number: usize, more: &str) {
        let (seed, zone) = (self.nodes.address(0), &self.zones[number..=number]);
        let more = format!("seed_nodes = '{seed}'\nzone = '{zone}'\nready_grace_ms = 0\n{more}");
        self.nodes.start_node_with(number, &Api::settings(&self.nodes, number, &more));
        self.nodes.provide_compiled(KV);
    }

    fn until_up(&self, count: usize) {
        let is_usable = |node: &&Value| node["up"] == true && node["free_bytes"] != 0;
        until("the nodes know each other", || self.listed().iter().filter(is_usable).count() == count);
    }

    fn run(&self, line: &str) -> String {
        self.nodes.run_ok(&Vec::from_iter(line.split(' ')))
    }

    fn fail(&self, code: i32, line: &str) -> String {
        self.nodes.run_err(code, &Vec::from_iter(line.split(' ')))
    }

    fn attempt(&self, line: &str) -> Output {
        self.nodes.zraft(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a command, and calls `interfere` once it has printed `cue`. The command is stopped meanwhile.
    fn interrupt(&mut self, line: &str, cue: &str, interfere: impl FnOnce(&mut Self)) -> Output {
        let mut command = self.nodes.command(&Vec::from_iter(line.split(' ')));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut printed = String::new();
        while !printed.contains(cue) && stdout.read_line(&mut printed).unwrap() > 0 {}

        launch::pause(child.id()).unwrap();
        interfere(self);
        Command::new("kill").args(["-CONT", &child.id().to_string()]).status().unwrap();

        stdout.read_to_string(&mut printed).unwrap();
        let output = Output { stdout: printed.clone().into(), ..child.wait_with_output().unwrap() };
        assert!(printed.contains(cue), "{line}: {output:?}");
        output
    }

    /// Saves the same code under another digest, with an empty custom section, and returns the path.
    fn variant_of(&self, component: &[u8], name: u8) -> String {
        let file = self.nodes.folder().join(format!("{name}.wasm"));
        let variant = [component, &[0, 2, 1, name]].concat();
        std::fs::write(&file, &variant).unwrap();
        self.nodes.provide_compiled(&variant);
        file.display().to_string()
    }

    fn address(&self, number: usize) -> &str {
        self.nodes.address(number).as_str()
    }

    fn listed(&self) -> Vec<Value> {
        serde_json::from_value(serde_json::from_str::<Value>(&self.run("nodes --json")).unwrap()["nodes"].take())
            .unwrap()
    }

    /// A figure of `zraft nodes` for each node, in the order of their numbers.
    fn counts(&self, key: &str) -> Vec<u64> {
        let listed = self.listed();
        let of = |number| listed.iter().find(|node| node["node"] == self.address(number))?[key].as_u64();
        (0..self.zones.len()).filter_map(of).collect()
    }
}
