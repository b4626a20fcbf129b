export * from "./payments.js";
export * from "./webhook.js";
