;; Implements the world in gate.wit. The test inserts the description.
(module
  (import "zraft:service/store@0.1.0" "get" (func $get (param i32 i32 i32)))
  (import "zraft:service/store@0.1.0" "put" (func $put (param i32 i32 i32 i32)))
  (import "zraft:service/context@0.1.0" "claim" (func $claim (param i32 i32 i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "role" "tenant")
  (data (i32.const 64) "DESCRIPTION")

  (global $free (mut i32) (i32.const 8192))
  (func (export "cabi_realloc") (param i32 i32 i32) (param $size i32) (result i32)
    (global.get $free)
    (global.set $free (i32.and (i32.add (global.get $free) (i32.add (local.get $size) (i32.const 7))) (i32.const -8))))

  (func (export "test:gate/api#anybody") (export "test:gate/api#users") (export "test:gate/api#clerks")
    (export "test:gate/api#admins") (export "test:gate/api#host") (export "test:gate/api#former") (result i32)
    (call $get (i32.const 0) (i32.const 4) (i32.const 32))
    (i32.load8_u (i32.const 32)))

  (func (export "test:gate/api#open") (call $put (i32.const 0) (i32.const 4) (i32.const 0) (i32.const 0)))

  (func (export "test:gate/api#roles") (result i32)
    (call $claim (i32.const 0) (i32.const 4) (i32.const 32))
    (i32.const 32))

  (func (export "test:gate/api#tenants") (result i32)
    (call $claim (i32.const 4) (i32.const 6) (i32.const 32))
    (i32.const 32))

  (func (export "zraft:service/description@0.1.0#describe") (result i32)
    (i32.store (i32.const 32) (i32.const 64))
    (i32.store (i32.const 36) (i32.const LENGTH))
    (i32.const 32))

  (func (export "zraft:service/description@0.1.0#convert") (export "zraft:service/description@0.1.0#index-keys")
    (param i32 i32 i32 i32) (result i32)
    unreachable))
