//! A service for benchmarks. Its interface is `wit/ledger.wit`.

use serde::{Deserialize, Serialize};
use zraft_service::{Table, context, store};

zraft_service::service!(Ledger);
use exports::test::ledger::api::Guest;

const BALANCES: Table<String, i64> = Table::new("balances");
const BOOKINGS: Table<u64, Booking> = Table::new("bookings");

#[cfg(feature = "described")]
macro_rules! describe {
    ($($streams:tt)*) => {
        zraft_service::describe! {
            include BALANCES, BOOKINGS;
            // The archive uses the store directly.
            raw;
            $($streams)*

            command book: users;
            query balance: users;
            query turnover: users;
            command archive: users;
            query is_archived: users;
        }
    };
}

#[cfg(all(feature = "described", not(feature = "events")))]
describe!();

#[cfg(feature = "events")]
describe! {
    const BOOKED: zraft_service::outside::Stream<Booking> = zraft_service::outside::Stream::new("booked");
    stream BOOKED: users;
}

#[derive(Serialize, Deserialize)]
struct Booking {
    account: String,
    amount: i64,
}

/// The service.
pub struct Ledger;

impl Guest for Ledger {
    fn book(account: String, amount: i64) -> Result<i64, String> {
        let balance = BALANCES.get(&account).unwrap_or(0).checked_add(amount).ok_or("the balance is too large")?;
        BALANCES.put(&account, &balance);
        let booking = Booking { account, amount };
        BOOKINGS.put(context::index(), &booking);
        #[cfg(feature = "events")]
        BOOKED.emit(&booking);
        Ok(balance)
    }

    fn balance(account: String) -> i64 {
        BALANCES.get(account).unwrap_or(0)
    }

    fn turnover(count: u32) -> i64 {
        BOOKINGS.iter().take(count as usize).fold(0, |sum, (_, booking)| sum.saturating_add(booking.amount))
    }

    fn archive(first: u64, count: u32, size: u32) {
        for number in (first..).take(count as usize) {
            store::put(&document_key(number), &document(number, size));
        }
    }

    fn is_archived(number: u64, size: u32) -> bool {
        store::get(&document_key(number)) == Some(document(number, size))
    }
}

fn document_key(number: u64) -> Vec<u8> {
    [&b"documents\0"[..], &number.to_be_bytes()].concat()
}

/// Returns incompressible bytes that differ for each number.
fn document(number: u64, size: u32) -> Vec<u8> {
    let mut bytes = vec![0; size as usize];
    for (at, word) in (number << 20..).zip(bytes.as_chunks_mut().0) {
        *word = at.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    }
    bytes
}
