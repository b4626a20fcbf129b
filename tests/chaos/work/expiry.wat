;; Implements the world in expiry.wit.
;;
;; A row's key is its big-endian expiry time followed by a number, so a scan finds the earliest expiry first. Its value
;; is the expiry time. A timer's run count is stored under its name. Row keys start with a zero byte, and timer names do
;; not.
;;
;; Memory layout: key at 16, value at 32, import results at 48, export results at 96.
(module
  (import "zraft:service/store@0.1.0" "get" (func $get (param i32 i32 i32)))
  (import "zraft:service/store@0.1.0" "put" (func $put (param i32 i32 i32 i32)))
  (import "zraft:service/store@0.1.0" "put-for" (func $put-for (param i32 i32 i32 i32 i32 i64) (result i32)))
  (import "zraft:service/store@0.1.0" "scan" (func $scan (param i32 i32 i32 i32 i32 i32 i32 i32)))
  (import "zraft:service/context@0.1.0" "now-ms" (func $now-ms (result i64)))
  (import "zraft:service/context@0.1.0" "set-timer" (func $set-timer (param i32 i32 i64 i32 i32)))
  (memory (export "memory") 1)
  ;; A key that sorts after all rows.
  (data (i32.const 8) "\01")
  (global $free (mut i32) (i32.const 128))

  ;; Each call starts with fresh memory, so nothing is freed.
  (func (export "cabi_realloc") (param i32 i32 i32) (param $size i32) (result i32)
    (global.get $free)
    (global.set $free (i32.and (i32.add (i32.add (global.get $free) (local.get $size)) (i32.const 7)) (i32.const -8))))

  (func (export "test:expiry/api#put-rows") (param $count i32) (param $life-ms i64) (result i64)
    (local $end i64) (local $byte i32)
    (local.set $end (i64.add (call $now-ms) (local.get $life-ms)))
    (i64.store (i32.const 32) (local.get $end))
    (loop $reverse
      (i32.store8 offset=16 (local.get $byte) (i32.load8_u (i32.sub (i32.const 39) (local.get $byte))))
      (br_if $reverse (i32.lt_u (local.tee $byte (i32.add (local.get $byte) (i32.const 1))) (i32.const 8))))
    (loop $rows
      (i32.store (i32.const 24) (local.get $count))
      (drop (call $put-for (i32.const 16) (i32.const 12) (i32.const 32) (i32.const 8) (i32.const 1) (local.get $end)))
      (br_if $rows (local.tee $count (i32.sub (local.get $count) (i32.const 1)))))
    (local.get $end))

  ;; Page layout: the address and number of entries at 48, a flag for more entries at 56, and the key to resume from at
  ;; 60, which is initially empty. An entry has the address of its value at offset 8.
  (func (export "test:expiry/api#first-end") (result i32)
    (i64.store (i32.const 96) (call $now-ms))
    (loop $pages
      (call $scan (i32.load (i32.const 60)) (i32.load (i32.const 64)) (i32.const 1) (i32.const 8) (i32.const 1)
        (i32.const 0) (i32.const 1) (i32.const 48))
      (if (i32.load (i32.const 52))
        (then
          (i32.store8 (i32.const 104) (i32.const 1))
          (i64.store (i32.const 112) (i64.load (i32.load offset=8 (i32.load (i32.const 48))))))
        (else (br_if $pages (i32.load8_u (i32.const 56))))))
    (i32.const 96))

  ;; The timer's data is the time until which it fails.
  (func (export "test:expiry/api#set-timer") (param $name i32) (param $size i32) (param $failing-ms i64)
    (i64.store (i32.const 32) (i64.add (call $now-ms) (local.get $failing-ms)))
    (call $set-timer (local.get $name) (local.get $size) (call $now-ms) (i32.const 32) (i32.const 8)))

  (func $runs (export "test:expiry/api#runs") (param $name i32) (param $size i32) (result i64)
    (call $get (local.get $name) (local.get $size) (i32.const 48))
    (if (result i64) (i32.load8_u (i32.const 48)) (then (i64.load (i32.load (i32.const 52)))) (else (i64.const 0))))

  ;; Increments the count before trapping. The trap must roll the increment back.
  (func (export "zraft:service/events@0.1.0#timer") (param $name i32) (param $size i32) (param $data i32) (param i32)
    (i64.store (i32.const 32) (i64.add (call $runs (local.get $name) (local.get $size)) (i64.const 1)))
    (call $put (local.get $name) (local.get $size) (i32.const 32) (i32.const 8))
    (if (i64.lt_u (call $now-ms) (i64.load (local.get $data))) (then (unreachable))))

  (func (export "zraft:service/events@0.1.0#session-ended") (param i64 i32 i32)))
