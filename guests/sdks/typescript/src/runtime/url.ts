/**
 * Adds `URL` and `URLSearchParams`. Only a bundle that uses them runs this.
 *
 * @module
 */

// The reference implementation of the standard, with international domain names.
import { URL, URLSearchParams } from "whatwg-url";
import { define } from "../globals/index.js";

define(globalThis, "URL", URL);
define(globalThis, "URLSearchParams", URLSearchParams);
