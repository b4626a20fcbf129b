/** Runs code for which `Date` stands at this time and is in UTC, as it does during a call on a node. */
export function atTime<T>(nowMs: number, run: () => T): T {
  const [real, zone] = [Date, process.env.TZ];
  process.env.TZ = "UTC";
  globalThis.Date = new Proxy(real, {
    construct: (target, args, subclass) => Reflect.construct(target, args.length === 0 ? [nowMs] : args, subclass),
    apply: () => new real(nowMs).toString(),
    get: (target, name) => (name === "now" ? () => nowMs : Reflect.get(target, name)),
  });
  try {
    return run();
  } finally {
    globalThis.Date = real;
    if (zone === undefined) delete process.env.TZ;
    else process.env.TZ = zone;
  }
}
