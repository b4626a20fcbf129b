//! Tests backends whose snapshots are damaged, large or lossy.

mod damage;
mod full_state;
mod lossy;
