/**
 * The globals that the SDK adds to the engine. The test cluster uses the same code in place of Node's.
 *
 * @module
 */

import { structuredClone } from "./clone.js";
import { crypto } from "./crypto.js";
import { LOCALE_METHODS } from "./locale/methods.js";
import { TextDecoder, TextEncoder } from "./text.js";

/** Objects, each with the properties that it gets. */
export type Additions = [owner: object, properties: Record<string, unknown>][];

export const ADDITIONS: Additions = [
  [globalThis, { crypto, global: globalThis, self: globalThis, structuredClone, TextDecoder, TextEncoder }],
  ...LOCALE_METHODS,
];

export function define(owner: object, name: string, value: unknown): void {
  Object.defineProperty(owner, name, { value, writable: true, configurable: true });
}
