//! Subscriptions that timers renew.

use serde::{Deserialize, Serialize};
use zraft_service::outside::{Request, RequestKind, Response};
use zraft_service::{Table, Timer, context};

use crate::InvoiceCounts;

/// A customer and a period.
type InvoiceKey = (u64, u32);

pub(crate) const INVOICES: Table<InvoiceKey, Status> = Table::new("invoices");
pub(crate) const RENEWALS: Timer<Subscription> = Timer::new("renew");
pub(crate) const CHARGES: RequestKind<InvoiceKey> = RequestKind::new("renewal", "carrier");

#[derive(Serialize, Deserialize)]
pub(crate) enum Status {
    Pending,
    Paid,
    Declined,
    Unknown,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) customer: u64,
    /// The next period to charge.
    pub(crate) period: u32,
    pub(crate) periods: u32,
    pub(crate) period_ms: u64,
}

pub(crate) fn schedule(subscription: Subscription, delay_ms: u64) {
    if subscription.period < subscription.periods {
        RENEWALS.set(subscription.customer, context::now_ms() + delay_ms, &subscription);
    }
}

pub(crate) fn renew(subscription: Subscription) {
    let Subscription { customer, period, period_ms, .. } = subscription;
    let request = Request::post("/renewals")
        .idempotency_key(format!("renewal-{customer}-{period}"))
        .body(format!("{customer}/{period}"));
    CHARGES.send(request, &(customer, period));
    INVOICES.insert((customer, period), &Status::Pending);
    schedule(Subscription { period: period + 1, ..subscription }, period_ms);
}

pub(crate) fn settle(invoice: InvoiceKey, response: Option<Response>) {
    let status = match response {
        Some(response) if response.is_success() => Status::Paid,
        Some(response) if response.status == 402 => Status::Declined,
        _ => Status::Unknown,
    };
    INVOICES.put(invoice, &status);
}

pub(crate) fn count_invoices() -> InvoiceCounts {
    let mut counts = InvoiceCounts { pending: 0, paid: 0, declined: 0, unknown: 0 };
    for (_, status) in INVOICES.iter() {
        match status {
            Status::Pending => counts.pending += 1,
            Status::Paid => counts.paid += 1,
            Status::Declined => counts.declined += 1,
            Status::Unknown => counts.unknown += 1,
        }
    }
    counts
}
