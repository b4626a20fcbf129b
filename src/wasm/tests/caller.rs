//! Backends that import their caller.

use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

use super::*;
use crate::access::{ANONYMOUS, Access, AccessList};
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Factory, Genesis, Machine, NoOtherBackends, Outcome, Rulings};
use crate::raft::{Entry, Payload};
use crate::types::{Index, Term};

const WIT: &str = "package test:doorman;
    world doorman { include zraft:backend/backend@0.1.0; import zraft:backend/context@0.1.0; }";

/// Replies with the caller's kind as a digit, and its name. Traps unless `apply` has one command, and unless `version`
/// and `init` are called by the host.
const WAT: &str = r#"(module
  (import "zraft:backend/context@0.1.0" "caller" (func $caller (result i32)))
  (import "zraft:backend/context@0.1.0" "user" (func $user (param i32)))
  (memory (export "memory") 1)
  ;; No argument is read, so the name can overwrite them.
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 4096))
  (func $of_host (result i32) (if (i32.ne (call $caller) (i32.const 3)) (then unreachable)) (i32.const 1024))
  (func $reply (result i32)
    (i32.store8 (i32.const 4095) (i32.add (i32.const 48) (call $caller)))
    (call $user (i32.const 32))
    (i32.store (i32.const 68) (i32.const 4095))
    (i32.store (i32.const 72)
      (i32.add (i32.const 1) (select (i32.load (i32.const 40)) (i32.const 0) (i32.load8_u (i32.const 32)))))
    (i32.const 64))
  (func (export "M#version") (result i32) (call $of_host))
  (func (export "M#init") (param i32 i32) (result i32) (call $of_host))
  (func (export "M#apply") (param i32 i32) (result i32)
    (if (i32.ne (local.get 1) (i32.const 1)) (then unreachable))
    (i32.store (i32.const 16) (call $reply))
    (i32.store (i32.const 20) (i32.const 1))
    (i32.const 16))
  (func (export "M#query") (param i32 i32) (result i32) (call $reply))
  (func (export "M#expire-session") (param i64 i64 i64) (result i32) (call $of_host))
  (func (export "M#snapshot") (result i32) unreachable)
  (func (export "M#[method]snapshot-reader.next") (param i32 i32) (result i32) unreachable)
  (func (export "M#restore") (param i32 i32 i32 i32 i32 i32 i32) (result i32) unreachable)
  (func (export "M#[method]snapshot-writer.write") (param i32 i32 i32) (result i32) unreachable)
  (func (export "M#[static]snapshot-writer.finish") (param i32) (result i32) unreachable))"#;

fn doorman() -> WasmBackend {
    compile_backend(WIT, WAT)
}

/// In `code`, `M#` stands for the exported interface.
pub(super) fn compile_backend(wit: &str, code: &str) -> WasmBackend {
    let mut resolve = Resolve::new();
    resolve.push_source("zraft.wit", include_str!("../../../wit/zraft.wit")).unwrap();
    let package = resolve.push_source("test.wit", wit).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    let mut module = wat::parse_str(code.replace("M#", "zraft:backend/machine@0.1.0#")).unwrap();
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();
    WASM.compile(&ComponentEncoder::default().module(&module).unwrap().encode().unwrap()).unwrap()
}

#[test]
fn a_backend_sees_the_sender_of_each_command_and_query() {
    let backend = doorman();
    let genesis =
        Genesis { cluster: CLUSTER, component: backend.digest(), config: Bytes::new(), settings: Default::default() };
    let factory = Factory::Backend(std::sync::Arc::new(backend.factory(CLUSTER, SMALL)));
    let mut machine = Machine::start(genesis, &factory).unwrap();
    let list = AccessList { named: [(ANONYMOUS.to_owned(), Access::Write)].into(), ..AccessList::default() };
    let by = |client: &str| Command::WriteBy { client: client.to_owned(), data: Bytes::new() };
    let commands = [
        Command::RaiseLevel { level: FeatureLevel::NEWEST },
        Command::SetAccess { by: None, expected: Index::ZERO, list },
        by("ann"),
        Command::Write { data: Bytes::new() },
        by(ANONYMOUS),
        by("login#bob"),
    ];
    let entry = |(index, command): (u64, Command)| Entry {
        index: Index(index),
        term: Term(1),
        time_ms: 0,
        payload: Payload::Data(command.encode()),
    };
    let entries: Vec<_> = (1..).zip(commands).map(entry).collect();
    let applied = machine.apply(&entries, &Rulings::default(), &mut NoOtherBackends).unwrap();
    for (applied, (client, reply)) in applied[2..].iter().zip([
        (Some("ann"), "1ann"),
        (None, "2"),
        (Some(ANONYMOUS), "0"),
        (Some("login#bob"), "1login#bob"),
    ]) {
        assert_eq!(applied.outcome, Outcome::Written(Ok(reply.into())));
        assert_eq!(machine.query_as(client, b"").unwrap().reply, Ok(reply.into()));
    }
}

#[test]
fn other_calls_come_from_the_host_whoever_called_before() {
    let mut backend = doorman().factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    backend.apply(&[command(1, "")]).unwrap();
    backend.expire_session(at(2), 1).unwrap();
    backend.query_as(at(2), Some("ann"), b"").unwrap();
    backend.version().unwrap();
}
