//! Tests backends whose snapshots are exact, damaged, large or lossy, and their hand-overs.

mod damage;
mod exact;
mod full_state;
mod hand_overs;
mod lossy;
