/**
 * Adds `URL` and `URLSearchParams`. Only a bundle that uses them runs this.
 *
 * @module
 */

// The reference implementation of the standard, with international domain names.
// Its later versions decode Latin-1 as they load, which the engine cannot.
import { URL, URLSearchParams } from "whatwg-url";
import { define } from "../globals/index.js";

define(globalThis, "URL", URL);
define(globalThis, "URLSearchParams", URLSearchParams);
