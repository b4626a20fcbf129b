// Mock nodes, whose responses each test chooses.

import { once } from "node:events";
import { createServer } from "node:http";
import { WebSocketServer } from "ws";

/**
 * Starts a node on the loopback interface.
 *
 * @param {(request: import("node:http").IncomingMessage & { text: string }, response: import("node:http").ServerResponse) => void} answer
 * @param {(socket: import("ws").WebSocket) => void} [onSocket]
 */
export async function startNode(answer, onSocket) {
  const server = createServer(async (request, response) => {
    let text = "";
    for await (const part of request) text += part;
    answer(Object.assign(request, { text }), response);
  });
  if (onSocket) {
    const sockets = new WebSocketServer({ server, handleProtocols: () => "zraft" });
    sockets.on("connection", onSocket);
  }
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  const stop = () => {
    server.closeAllConnections();
    server.close();
  };
  return { url: `http://127.0.0.1:${port}`, stop };
}

/**
 * Answers with a problem document.
 *
 * @param {import("node:http").ServerResponse} response
 * @param {number} status
 * @param {object} [members]
 * @param {Record<string, string>} [headers]
 */
export function refuse(response, status, members = {}, headers = {}) {
  response.writeHead(status, { "content-type": "application/problem+json", ...headers });
  response.end(JSON.stringify({ status, detail: `status ${status}`, applied: "no", ...members }));
}
