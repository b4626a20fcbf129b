//! Tests backends whose snapshots do not bring their state back.

mod damage;
mod lossy;
