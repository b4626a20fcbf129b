/**
 * Replaces properties of Node's objects for the duration of a call.
 *
 * @module
 */

/** Without a descriptor, the property is removed. */
export type Replacement = [owner: object, name: string, descriptor: PropertyDescriptor | undefined];

/** During a call: what undoes its replacements. */
let originals: Replacement[] = [];

export function withReplacements<T>(replacements: Replacement[], run: () => T): T {
  const outer = originals;
  // All are read before any is replaced, because reading one can make Node.js load a module that needs the others.
  originals = replacements.map(([owner, name]) => [owner, name, Object.getOwnPropertyDescriptor(owner, name)]);
  replacements.forEach(replace);
  try {
    return run();
  } finally {
    originals.forEach(replace);
    originals = outer;
  }
}

/** Runs code that needs Node's own globals within a call, as loading a module does. */
export function withOriginals<T>(run: () => T): T {
  return withReplacements(originals, run);
}

export function isInCall(): boolean {
  return originals.length > 0;
}

function replace([owner, name, descriptor]: Replacement): void {
  if (descriptor) Object.defineProperty(owner, name, descriptor);
  else Reflect.deleteProperty(owner, name);
}
