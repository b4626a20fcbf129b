/** Runs code for which `Date` stands at this time, as it does during a call on a node. */
export function atTime<T>(nowMs: number, run: () => T): T {
  const real = Date;
  globalThis.Date = new Proxy(real, {
    construct: (target, args, subclass) => Reflect.construct(target, args.length === 0 ? [nowMs] : args, subclass),
    apply: () => new real(nowMs).toString(),
    get: (target, name) => (name === "now" ? () => nowMs : Reflect.get(target, name)),
  });
  try {
    return run();
  } finally {
    globalThis.Date = real;
  }
}
