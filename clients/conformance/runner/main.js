// Runs every scenario with the driver that the command line names.

import { readdirSync, readFileSync } from "node:fs";

import { Driver } from "./driver.js";
import { Run } from "./run.js";

/** @typedef {{ name: string, nodes?: number, each?: Record<string, unknown>[], steps: import("./run.js").Step[] }} Scenario */

const suite = new URL("..", import.meta.url);
const read = (/** @type {string} */ path) => JSON.parse(readFileSync(new URL(path, suite), "utf8"));

const [program, ...args] = process.argv.slice(2);
if (program === undefined) throw new Error("name the command that starts a client's driver");

const fragments = read("fragments.json");
/** @type {Scenario[]} */
const scenarios = readdirSync(new URL("scenarios", suite))
  .flatMap((file) => read(`scenarios/${file}`))
  .filter(({ name }) => name.includes(process.env.ONLY ?? ""));
if (scenarios.length === 0) throw new Error(`no scenario has '${process.env.ONLY}' in its name`);

let driver = new Driver(program, args);
let [passed, failed] = [0, 0];
for (const { name, nodes = 1, each = [{}], steps } of scenarios) {
  for (const variables of each) {
    try {
      await new Run(driver, fragments, variables).play(nodes, steps);
      passed += 1;
    } catch (error) {
      failed += 1;
      console.error(`FAILED: ${name} ${JSON.stringify(variables)}\n  ${/** @type {Error} */ (error).message}`);
      // Restart the driver, because its client could be in any state.
      driver.stop();
      driver = new Driver(program, args);
    }
  }
}
driver.stop();
console.log(`${passed} scenarios passed, ${failed} failed`);
process.exitCode = failed === 0 ? 0 : 1;
