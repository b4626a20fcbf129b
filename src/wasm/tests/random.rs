//! The random numbers of backends.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::caller::compile_backend;
use super::*;
use crate::machine::Seed;
use crate::protocol::LogScope;
use crate::wasm::Meter;

const WIT: &str = "package test:dice;
    world dice { include zraft:backend/backend@0.1.0; import wasi:random/random@0.2.0; }
    package wasi:random@0.2.0 { interface random { get-random-u64: func() -> u64; } }";

/// Draws a number in `init`, and as the reply to each command and query. It has no state.
const WAT: &str = r#"(module
  (import "wasi:random/random@0.2.0" "get-random-u64" (func $random (result i64)))
  (import "[export]zraft:backend/machine@0.1.0" "[resource-new]snapshot-writer" (func $writer (param i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 16) "\40\00\00\00\01")
  (data (i32.const 72) "\08")
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 4096))
  (func $draw (i64.store (i32.const 0) (call $random)))
  (func (export "M#version") (result i32) unreachable)
  (func (export "M#init") (param i32 i32) (result i32) (call $draw) (i32.const 1024))
  (func (export "M#apply") (param i32 i32) (result i32) (call $draw) (i32.const 16))
  (func (export "M#query") (param i32 i32) (result i32) (call $draw) (i32.const 64))
  (func (export "M#expire-session") (param i64 i64 i64) (result i32) unreachable)
  (func (export "M#snapshot") (result i32) unreachable)
  (func (export "M#[method]snapshot-reader.next") (param i32 i32) (result i32) unreachable)
  (func (export "M#restore") (param i32 i32 i32 i32 i32 i32 i32) (result i32)
    (i32.store (i32.const 132) (call $writer (i32.const 1)))
    (i32.const 128))
  (func (export "M#[method]snapshot-writer.write") (param i32 i32 i32) (result i32) unreachable)
  (func (export "M#[static]snapshot-writer.finish") (param i32) (result i32) (i32.const 1024)))"#;

#[test]
fn a_backend_draws_from_the_seed_in_commands_and_from_a_nonce_in_queries() {
    let meter = Arc::new(Meter::default());
    let factory = compile_backend(WIT, WAT).factory(CLUSTER, SMALL).metered(Arc::clone(&meter));
    let mut backend = factory.init(at(0), b"").unwrap();
    assert!(format!("{:?}", meter.log(LogScope::Replicated).read(None).records).contains("predictable"));

    let seeds = [None, Some(Seed::new([1; 32])), Some(Seed::new([2; 32]))];
    let mut drawn = BTreeSet::new();
    for seed in seeds {
        backend.set_seed(seed);
        let outcomes = backend.apply(&[command(1, "")]).unwrap();
        let origin = Origin { version: String::new(), config: Bytes::new(), migration: None, seed };
        let mut restored = factory.restore(at(0), &origin, &mut || Ok(None)).unwrap();
        assert_eq!(restored.apply(&[command(1, "")]).unwrap(), outcomes);
        assert_eq!(backend.query(at(1), b""), restored.query(at(1), b""));

        assert!(drawn.insert(outcomes[0].reply.clone()));
        assert!(drawn.insert(backend.query_as(at(1), None, b"").unwrap().reply));
    }
}
