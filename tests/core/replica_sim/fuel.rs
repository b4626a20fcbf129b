//! What calls cost, and what engines charge for them.
//!
//! The fuel of a call is its [`Cost`], times the price of the process's engine, times a share that depends on the
//! instance's history. Together they vary by a factor of six, which is within the margin of followers and replays.

use rand::RngExt;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Fault, GuestFault};
use zraft::settings::Budgets;

use super::outside::FIRST_EMITTING;
use super::seats::guests::FIRST_DESCRIBED;

/// The configured fuel of every call.
pub const LIMIT: u64 = 1_000_000_000;
pub const BUDGETS: Budgets = Budgets { apply_fuel: LIMIT, query_fuel: LIMIT, chunk_fuel: LIMIT, memory_bytes: 1 << 30 };

/// The message of a call that runs out of fuel.
pub const USED_UP: &str = "it used up its fuel";

/// From this version on, a backend needs fuel to start. It cannot tell the level then, so no such version is proposed
/// below [`FeatureLevel::ANY_ENGINE`].
pub const FIRST_COSTLY: u64 = 2_500;

/// The bounds of the share that depends on an instance's history, in percent.
const MIN_SHARE: u64 = 80;
const MAX_SHARE: u64 = 120;

/// What an engine charges, in percent of the cheapest.
#[derive(Clone, Copy, Debug)]
pub struct Price(u64);

/// The fuel of a call on the cheapest engine and an average instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost(pub u64);

impl Price {
    pub const CHEAPEST: Self = Self(100);
    pub const DEAREST: Self = Self(400);
    /// The one price of all backends below [`FeatureLevel::ANY_ENGINE`].
    const EARLY: Self = Self(220);

    /// Returns a random price. A quarter of them are extreme.
    pub fn any(rng: &mut impl RngExt) -> Self {
        let percent: u64 = rng.random_range(50..450);
        Self(percent.clamp(Self::CHEAPEST.0, Self::DEAREST.0))
    }

    /// Returns the price for entries of a level. Earlier ones replay only on their own engine.
    pub fn at(self, level: FeatureLevel) -> Self {
        if level >= FeatureLevel::ANY_ENGINE { self } else { Self::EARLY }
    }
}

impl Default for Price {
    fn default() -> Self {
        Self::CHEAPEST
    }
}

impl Cost {
    pub const FREE: Self = Self(0);
    /// The call crashes every instance, whatever its budget.
    pub const FATAL: Self = Self(1_000 * LIMIT);
    /// A backend's `init`, which only dear engines cannot afford.
    pub const INIT: Self = Self(LIMIT / 10 * 3);
    /// Near the budget of a retry at an average price, so that retries have different results.
    const NEAR_RETRY: Self = Self(LIMIT / 100 * 450);

    pub fn of_call(number: u64, version: u64) -> Self {
        let subject = number ^ (version << 32);
        // A replica rewinds only if its retry passes while those of a majority fail, so calls need more such costs.
        if scatter(subject) % 200 >= 190 { Self::NEAR_RETRY } else { Self::pick(subject, 200) }
    }

    /// Returns the cost of ending a session.
    pub fn of_end(session: u64, version: u64) -> Self {
        Self::pick(session ^ (version << 32), 100)
    }

    /// Returns the cost of taking the state over at an entry, by a restore or in each piece of a migration.
    pub fn of_hand_over(index: u64) -> Self {
        Self::pick(!index, 60)
    }

    pub fn of_upgrade(runs_service: bool, version: u64, index: u64) -> Self {
        // Some runs of a service begin with an upgrade to one of these, and rely on it.
        let is_free =
            if runs_service { [FIRST_DESCRIBED, FIRST_EMITTING].contains(&version) } else { version < FIRST_COSTLY };
        if is_free { Self::FREE } else { Self::of_hand_over(index) }
    }

    /// Returns the cost of a timer that fits on every engine, though only a few of them fit into one entry.
    pub fn of_heavy_timer(id: u64) -> Self {
        Self(LIMIT / 100 * (1 + scatter(id) % 7))
    }

    /// Gives a cost to 15 subjects out of `among`.
    fn pick(subject: u64, among: u64) -> Self {
        let variation = scatter(subject) / among;
        let percent = match scatter(subject) % among {
            0..2 => return Self::FATAL,
            // Near the configured budget.
            2..9 => 10 + variation % 100,
            9..14 => return Self::NEAR_RETRY,
            // Beyond the budget of a retry on every engine.
            14 => 1_500,
            _ => 0,
        };
        Self(LIMIT / 100 * percent)
    }

    /// Returns the least fuel that any instance needs.
    pub fn min_fuel(self) -> u64 {
        self.fuel(Price::CHEAPEST, MIN_SHARE)
    }

    /// Returns the most fuel that an instance needs at this price.
    pub fn max_fuel(self, price: Price) -> u64 {
        self.fuel(price, MAX_SHARE)
    }

    /// Runs the call on an instance with this wear, and returns the fuel that it has used.
    pub fn charge(self, price: Price, wear: u64, max_fuel: u64) -> Result<u64, Fault> {
        if self == Self::FATAL {
            return Err(Fault::Guest { kind: GuestFault::Trap, message: "it crashes every instance".to_owned() });
        }

        let fuel = self.fuel(price, MIN_SHARE + scatter(self.0 ^ (wear << 20)) % (MAX_SHARE - MIN_SHARE + 1));
        if fuel > max_fuel {
            return Err(Fault::Guest { kind: GuestFault::OutOfFuel, message: USED_UP.to_owned() });
        }
        Ok(fuel)
    }

    fn fuel(self, price: Price, share: u64) -> u64 {
        self.0 * price.0 * share / 10_000
    }
}

fn scatter(word: u64) -> u64 {
    // One round would give similar costs to numbers at regular distances.
    let round = |word: u64| (word ^ (word >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    round(round(word)) >> 40
}
