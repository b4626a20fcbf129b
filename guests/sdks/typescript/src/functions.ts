import { type Callers, checkCallers } from "./callers.js";
import type { Failure } from "./failure.js";
import { runNested } from "./nested.js";
import type { Shape } from "./shape.js";
import { record } from "./t.js";
import { type Fields, type ObjectOf, shapeOf, type Type } from "./type.js";

/**
 * A function that clients can call once the service's main module exports it. The service's own code can call it too,
 * as a part of its own call, and no rule is checked then. Its failure then rolls back nothing, unless that call fails too.
 */
export type ServiceFunction<Args, Result, E> = (args: Args) => Result | ([E] extends [never] ? never : Failure<E>);

export interface FunctionOptions<Args extends Fields, Result, E> {
  callers: Callers;
  /** The parameters, in the order in which clients pass them. */
  args?: Args;
  returns?: Type<Result>;
  /** The type of the values that the function passes to `fail`. */
  errors?: Type<E>;
}

type NoArgs = Record<never, never>;

/** The union also keeps a handler without a result from returning anything, such as a promise. */
type Handler<Args extends Fields, Result, E> = NoInfer<
  (args: ObjectOf<Args>) => Result | (null extends Result ? undefined : never) | Failure<Frozen<E>>
>;

/** `fail` keeps the types of literals, which makes its arrays read-only. */
type Frozen<T> = T extends Uint8Array | Map<unknown, unknown> ? T : { readonly [Name in keyof T]: Frozen<T[Name]> };

/** @internal */
export interface FunctionDeclaration {
  kind: "command" | "query";
  callers: Callers;
  isEphemeral: boolean;
  args: Shape & { kind: "record" };
  returns: Shape | undefined;
  errors: Shape | undefined;
  handler: (args: unknown) => unknown;
  /** Its name in the main module, once that is known. */
  exported?: string;
}

/** @internal */
export const functionDeclarations = new WeakMap<object, FunctionDeclaration>();

/**
 * Declares a function that may write. Each call is a transaction: a failure or an exception rolls it back. If it is
 * `ephemeral`, a client can give the rows that it creates the lifetime of its session.
 */
export function command<Args extends Fields = NoArgs, Result = void, E = never>(
  options: FunctionOptions<Args, Result, E> & { ephemeral?: boolean },
  handler: Handler<Args, Result, E>,
): ServiceFunction<ObjectOf<Args>, Result, E> {
  return declareFunction("command", options, handler);
}

/** Declares a function that only reads. Clients can also follow its answer as a live query. */
export function query<Args extends Fields = NoArgs, Result = void, E = never>(
  options: FunctionOptions<Args, Result, E>,
  handler: Handler<Args, Result, E>,
): ServiceFunction<ObjectOf<Args>, Result, E> {
  return declareFunction("query", options, handler);
}

function declareFunction<Args extends Fields, Result, E>(
  kind: "command" | "query",
  options: FunctionOptions<Args, Result, E> & { ephemeral?: boolean },
  typedHandler: Handler<Args, Result, E>,
): ServiceFunction<ObjectOf<Args>, Result, E> {
  const { callers, args = {}, returns, errors, ephemeral = false, ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown) throw new TypeError(`a ${kind} has no option ${unknown}: it has callers, args, returns and errors`);
  checkCallers(callers, `a ${kind} must say who may call it: callers`);
  if (typeof typedHandler !== "function") throw new TypeError(`a ${kind} needs a function as its second argument`);
  const handler = typedHandler as (args: unknown) => unknown;
  const declaration: FunctionDeclaration = {
    kind,
    callers,
    isEphemeral: ephemeral,
    args: record(args).shape as Shape & { kind: "record" },
    returns: returns && shapeOf(returns, "returns"),
    errors: errors && shapeOf(errors, "errors"),
    handler,
  };
  // A function of its own, since several declarations can share a handler. Calls of clients bypass it.
  const callable = (given: unknown) => (kind === "command" ? runNested(declaration, given) : handler(given));
  functionDeclarations.set(callable, declaration);
  return callable as ServiceFunction<ObjectOf<Args>, Result, E>;
}
