/**
 * Runs a service in a test, against a store in memory and with a clock that the test moves.
 *
 * ```ts
 * import { Cluster } from "zraft-service/testing";
 * import * as service from "./service.js";
 *
 * const cluster = new Cluster(service);
 * cluster.as({ user: "ann" }).call(service.add, { name: "apples", number: 5 });
 * cluster.wait(30_000);
 * ```
 *
 * Importing this module sets the time zone of the process to UTC. Import it before the service.
 *
 * @module
 */

import { useUtc } from "./clock.js";
import { redirectDateFormats } from "./globals.js";

export { type Client, Cluster, type ClusterOptions, type Identity } from "./cluster.js";
export type { PendingRequest, TestDelivery, TestResponse } from "./outside.js";
export { Refusal } from "./refusal.js";
export type { Change } from "./streams.js";

useUtc();
redirectDateFormats();
