import { createServer } from "node:http";
import { text } from "node:stream/consumers";

const STATUSES: Record<string, number> = { good: 200, empty: 402 };

createServer(async (request, response) => {
  const { card } = JSON.parse(await text(request));
  console.log(request.headers["idempotency-key"], request.headers.authorization);
  response.writeHead(STATUSES[card] ?? 503).end();
}).listen(7410, "127.0.0.1");
