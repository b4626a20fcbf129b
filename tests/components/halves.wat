;; A service without state. Tests derive later versions from it, by replacing text.
(component
  (core module $halves
    (func (export "half") (param $number i32) (result i32)
      ;; checks
      (i32.shr_u (local.get $number) (i32.const 1))))
  (core instance $i (instantiate $halves))
  (func (export "half") (param "number" u8) (result u8) (canon lift (core func $i "half"))))
