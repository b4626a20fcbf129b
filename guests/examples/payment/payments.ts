import { command, context, fail, query, request, t, table } from "zraft-service";

const Status = t.enum(["pending", "paid", "declined", "unknown"]);
export const payments = table("payments", { key: t.string, row: Status });

const paymentId = (order: string) => [context.user() ?? "", order].map(encodeURIComponent).join("/");

export const pay = command(
  { callers: "users", args: { order: t.string, card: t.string }, errors: t.string },
  ({ order, card }) => {
    const id = paymentId(order);
    if (payments.has(id)) return fail("this order already has a payment");
    payments.insert(id, "pending");
    const json = { reference: id, card, cents: 2500 };
    charge.send({ method: "POST", path: "/charges", json, idempotencyKey: `charge-${id}` }, id);
  },
);

export const charge = request("charge", { endpoint: "payments", state: t.string }, (id, response) => {
  if (payments.get(id) !== "pending") return; // A webhook has arrived first.

  if (response === "unknown") payments.put(id, "unknown");
  else if (response.ok) payments.put(id, "paid");
  else payments.put(id, response.status === 402 ? "declined" : "unknown");
});

export const status = query(
  { callers: "users", args: { order: t.string }, returns: t.option(Status) },
  ({ order }) => payments.get(paymentId(order)) ?? null,
);
