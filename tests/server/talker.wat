;; A service that prints a line with a terminal control sequence. `greet` then returns, and `crash` traps.
;; `note` logs two lines as a warning, and one for debugging.
(component $talker
  (import "wasi:io/error@0.2.0" (instance $error (export "error" (type (sub resource)))))
  (alias export $error "error" (type $error))
  (import "wasi:io/streams@0.2.0" (instance $streams
    (export "output-stream" (type $stream (sub resource)))
    (alias outer $talker $error (type $outer-error))
    (export "error" (type $error (eq $outer-error)))
    (type $cases (variant (case "last-operation-failed" (own $error)) (case "closed")))
    (export "stream-error" (type $stream-error (eq $cases)))
    (export "[method]output-stream.blocking-write-and-flush"
      (func (param "self" (borrow $stream)) (param "contents" (list u8)) (result (result (error $stream-error)))))))
  (alias export $streams "output-stream" (type $stream))
  (import "wasi:cli/stdout@0.2.0" (instance $stdout
    (alias outer $talker $stream (type $outer-stream))
    (export "output-stream" (type $stream (eq $outer-stream)))
    (export "get-stdout" (func (result (own $stream))))))
  (import "zraft:service/context@0.1.0" (instance $context
    (type $levels (enum "debug" "info" "warn" "error"))
    (export "log-level" (type $level (eq $levels)))
    (export "log" (func (param "level" $level) (param "message" string)))))

  (core module $memory (memory (export "memory") 1))
  (core instance $memory (instantiate $memory))
  (alias core export $memory "memory" (core memory $memory))
  (core func $get-stdout (canon lower (func $stdout "get-stdout")))
  (core func $write (canon lower (func $streams "[method]output-stream.blocking-write-and-flush") (memory $memory)))
  (core func $log (canon lower (func $context "log") (memory $memory)))

  (core module $code
    (import "host" "memory" (memory 1))
    (import "host" "get-stdout" (func $get-stdout (result i32)))
    (import "host" "write" (func $write (param i32 i32 i32 i32)))
    (import "host" "log" (func $log (param i32 i32 i32)))
    (data (i32.const 16) "few left\nso\1b[2J" "detail")
    (data (i32.const 0) "hello\1b[2J\n")
    (func $greet (export "greet") (call $write (call $get-stdout) (i32.const 0) (i32.const 10) (i32.const 64)))
    (func (export "note")
      (call $log (i32.const 2) (i32.const 16) (i32.const 15))
      (call $log (i32.const 0) (i32.const 31) (i32.const 6)))
    (func (export "crash") (call $greet) unreachable))
  (core instance $code (instantiate $code (with "host" (instance
    (export "memory" (memory $memory))
    (export "get-stdout" (func $get-stdout))
    (export "log" (func $log))
    (export "write" (func $write))))))

  (func (export "greet") (canon lift (core func $code "greet")))
  (func (export "note") (canon lift (core func $code "note")))
  (func (export "crash") (canon lift (core func $code "crash"))))
