// A client that never retries or reconnects, so that the tests see exactly what a proxy does.

import { on, once } from "node:events";
import http2 from "node:http2";
import https from "node:https";
import { text } from "node:stream/consumers";

import WebSocket from "ws";

export class Client {
  #agent;
  #session;

  /** `version` is the HTTP version, "1.1" or "2". Requests reuse their connection. */
  constructor(url, version, { ca, token }) {
    Object.assign(this, { url, ca, token });
    if (version === "2") this.#session = http2.connect(url, { ca });
    else this.#agent = new https.Agent({ ca, keepAlive: true });
  }

  /** Returns the status and headers of the response, and its body as a stream. */
  async #send(method, path, headers, body) {
    if (body !== undefined) headers = { ...headers, "content-length": Buffer.byteLength(body) };
    if (this.#session) {
      const stream = this.#session.request({ ":method": method, ":path": path, ...headers }).end(body);
      const [response] = await once(stream, "response");
      return { status: response[":status"], headers: response, stream };
    }
    const request = https.request(this.url, { method, path, headers, agent: this.#agent }).end(body);
    const [stream] = await once(request, "response");
    // The response also reports a connection that breaks later.
    request.on("error", () => {});
    return { status: stream.statusCode, headers: stream.headers, stream };
  }

  /** Sends a GET, or a POST if there are arguments. JSON responses are parsed. */
  async request(path, args, headers = {}) {
    const [method, body] = args === undefined ? ["GET"] : ["POST", JSON.stringify(args)];
    const response = await this.#send(method, path, { authorization: `Bearer ${this.token}`, ...headers }, body);
    const content = await text(response.stream);
    return { ...response, body: response.headers["content-type"]?.endsWith("json") ? JSON.parse(content) : content };
  }

  /** Follows a query as an EventSource does, with the token in the URL. `answers` grows until `isOpen` is false. */
  async follow(path) {
    const response = await this.#send("GET", `${path}&access_token=${this.token}`, { accept: "text/event-stream" });
    const events = { ...response, text: "", answers: [], isOpen: true };
    response.stream.on("data", (part) => {
      events.text += part;
      events.answers = [...events.text.matchAll(/^data: ?(.*)\n/gm)].map(([, data]) => JSON.parse(data));
    });
    response.stream.on("error", () => {}).on("close", () => (events.isOpen = false));
    return events;
  }

  /** Opens a WebSocket as a page from `origin` would. `ask` sends a message and returns the reply with its ID. */
  async socket(path, origin = this.url) {
    const url = this.url.replace("https", "wss") + path;
    const socket = new WebSocket(url, ["zraft", `bearer.${this.token}`], { ca: this.ca, origin });
    const messages = on(socket, "message");
    await once(socket, "open");
    socket.ask = async (request) => {
      socket.send(JSON.stringify(request));
      for (;;) {
        const message = JSON.parse((await messages.next()).value[0]);
        if (message.session === "opened") socket.ticket = message.ticket;
        if (message.id === request.id) return message;
      }
    };
    return socket;
  }

  close() {
    (this.#session ?? this.#agent).destroy();
  }
}
