import { webhook } from "zraft-service";
import { payments } from "./payments.js";

export const provider = webhook("provider", { secret: "payments" }, (delivery) => {
  const { type, reference } = delivery.json<{ type: string; reference?: string }>();
  if (!reference || !payments.has(reference)) return;

  if (type === "charge.succeeded") payments.put(reference, "paid");
  if (type === "charge.failed" && payments.get(reference) !== "paid") payments.put(reference, "declined");
});
