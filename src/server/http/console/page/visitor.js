// @ts-check
/** Shows who the visitor is, and how to get administrator access. */

import { h } from "./dom.js";

/** @param {import("./data.js").Changes} latest */
export function visitor({ visitor: { identity, is_admin: isAdmin, may_inspect: mayInspect } }) {
  const you = ["You are ", h("span.address", {}, identity)];
  if (isAdmin) return h("p", {}, ...you, ", an administrator. Open a cluster to act on it.");
  const why =
    identity !== null
      ? [...you, ", and only administrators can act here."]
      : location.protocol === "https:"
        ? ["Your browser sent no certificate, so the console is read-only."]
        : ["Plain HTTP cannot identify an administrator, so the console is read-only."];
  const dev = mayInspect ? [" Under ", h("code", {}, "zraft dev"), " it shows logs and data all the same."] : [];
  return [h("p", {}, ...why, ...dev), h("details", {}, h("summary", {}, "How to act here"), steps())];
}

function steps() {
  const code = (/** @type {string} */ text) => h("code", {}, text);
  return h(
    "ol",
    {},
    h("li", {}, "Create an administrator certificate: ", code("zraft cert client NAME --admin")),
    h(
      "li",
      {},
      "Convert it to PKCS #12, and import the result and ",
      code("ca.pem"),
      " into your browser: ",
      code("openssl pkcs12 -export -in NAME.pem -inkey NAME-key.pem -out NAME.p12"),
    ),
    h(
      "li",
      {},
      "Open this page over HTTPS. On a loopback address, the node's setting ",
      code('http_tls = "on"'),
      " turns it on.",
    ),
  );
}
