// Runs nginx or HAProxy on the loopback interface. Its configuration from packaging/proxies must be next to this file.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";

import { freePort, until } from "./nodes.js";

/** The name that nginx.conf expects in node certificates. */
export const NODE_NAME = "zraft.internal";

/** Each function writes its program's configuration into `folder` and returns the program's arguments. */
const PROGRAMS = {
  nginx({ folder, port, upstreams, ca, cert, key, page }) {
    const site = substituted("nginx.conf", upstreams, {
      "listen 443": `listen 127.0.0.1:${port}`,
      "/etc/ssl/app/fullchain.pem": cert,
      "/etc/ssl/app/key.pem": key,
      "/etc/zraft/ca.pem": ca,
      "/var/log/nginx": folder,
      "/var/www/app": page ?? join(folder, "empty"),
    });
    const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((use) => `${use}_temp_path ${use};`);
    // Wrap the site in the settings of Debian's main file, including logs that would reveal tokens.
    const main = `daemon off; master_process off; pid pid; error_log error.log;
      events { worker_connections 768; }
      http {
        types { text/html html; text/css css; text/javascript js; image/svg+xml svg; }
        access_log access.log; gzip on; ${temporary.join(" ")}
        ${site}
      }`;
    writeFileSync(join(folder, "nginx.conf"), main);
    return ["-e", "stderr", "-p", folder, "-c", "nginx.conf"];
  },

  haproxy({ folder, port, upstreams, ca, cert, key }) {
    writeFileSync(join(folder, "bundle.pem"), readFileSync(cert, "utf8") + readFileSync(key, "utf8"));
    const config = substituted("haproxy.cfg", upstreams, {
      "bind :443": `bind 127.0.0.1:${port}`,
      "abns@zraft-nodes": `abns@zraft-nodes-${port}`,
      "/etc/ssl/app": folder,
      "/etc/zraft/ca.pem": ca,
      "log /dev/log": "log stdout format raw",
      // These settings need root and the package's user account.
      "chroot /var/lib/haproxy": "",
      "user haproxy": "",
      "group haproxy": "",
    });
    writeFileSync(join(folder, "haproxy.cfg"), config);
    return ["-db", "-f", join(folder, "haproxy.cfg")];
  },
};

function substituted(file, upstreams, replacements) {
  let text = readFileSync(new URL(file, import.meta.url), "utf8");
  const addresses = upstreams.map((address, number) => [`10.0.0.${number + 1}:7480`, address]);
  for (const [shipped, here] of [...addresses, ...Object.entries(replacements)]) {
    assert.ok(text.includes(shipped), `${file} has no ${shipped}`);
    text = text.replaceAll(shipped, here);
  }
  assert.doesNotMatch(text, /\b(?!127\.)\d+\.\d+\.\d+\.\d+:/, `${file} names another machine`);
  return text;
}

export class Proxy {
  #output = "";

  /**
   * Starts `program` in front of `nodes`, or of other `upstreams` with their certificates. Towards clients it uses the
   * certificate of the first node, which is valid for 127.0.0.1. nginx also serves the directory `page`.
   */
  static async start(program, nodes, { upstreams = nodes.addresses, page } = {}) {
    const proxy = new Proxy();
    const [folder, port] = [mkdtempSync(join(nodes.folder, `${program}-`)), await freePort()];
    const words = PROGRAMS[program]({ folder, port, upstreams, page, ...nodes.credentials(0) });
    const child = spawn(program, words, { stdio: ["ignore", "pipe", "pipe"] });
    process.once("exit", () => child.kill("SIGKILL"));
    for (const output of [child.stdout, child.stderr]) output.on("data", (text) => (proxy.#output += text));
    Object.assign(proxy, { folder, child, ended: once(child, "close"), url: `https://127.0.0.1:${port}` });
    await until(`${program} listens`, () => {
      assert.equal(child.exitCode, null, proxy.log);
      const socket = connect(port, "127.0.0.1");
      return once(socket, "connect").then(
        () => socket.destroy(),
        () => false,
      );
    });
    return proxy;
  }

  /** Everything that the proxy has logged, to any destination. */
  get log() {
    const files = readdirSync(this.folder).filter((name) => name.endsWith(".log"));
    return this.#output + files.map((name) => readFileSync(join(this.folder, name), "utf8")).join("");
  }

  async stop() {
    this.child.kill("SIGKILL");
    await this.ended;
  }
}
