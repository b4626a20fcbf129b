/**
 * Adds `Intl`. Only a bundle that uses `Intl.DateTimeFormat` runs this, since code that finds `Intl` may expect all of it.
 *
 * @module
 */

import { define } from "../globals/index.js";
import { INTL } from "../globals/locale/methods.js";

define(globalThis, "Intl", INTL);
