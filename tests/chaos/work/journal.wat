;; Implements the world in journal.wit. Each list is one row, keyed by the list's number.
;;
;; Memory layout: key at 16, result of `get` at 32, result of `read` at 48, row from 64 on.
(module
  (import "zraft:service/store@0.1.0" "get" (func $get (param i32 i32 i32)))
  (import "zraft:service/store@0.1.0" "put" (func $put (param i32 i32 i32 i32)))
  (memory (export "memory") 4)

  ;; A call reads only one row, so one fixed buffer is enough.
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 64))

  ;; Returns the size of the row.
  (func $load (param $journal i32) (result i32)
    (i32.store (i32.const 16) (local.get $journal))
    (call $get (i32.const 16) (i32.const 4) (i32.const 32))
    (select (i32.load (i32.const 40)) (i32.const 0) (i32.load8_u (i32.const 32))))

  (func (export "test:journal/api#append") (param $journal i32) (param $value i64) (result i64)
    (local $size i32)
    (i64.store offset=64 (local.tee $size (call $load (local.get $journal))) (local.get $value))
    (local.set $size (i32.add (local.get $size) (i32.const 8)))
    (call $put (i32.const 16) (i32.const 4) (i32.const 64) (local.get $size))
    (i64.extend_i32_u (i32.shr_u (local.get $size) (i32.const 3))))

  (func (export "test:journal/api#read") (param $journal i32) (result i32)
    (i32.store (i32.const 52) (i32.shr_u (call $load (local.get $journal)) (i32.const 3)))
    (i32.store (i32.const 48) (i32.const 64))
    (i32.const 48)))
