//! Tests power cuts while the store returns unused space to the file system.

use super::node::Node;
use crate::sample::is_whole;

/// The number of actions to perform before reclaiming space.
const ACTS: usize = 60;
/// If reclaiming makes fewer disk changes than this, the store had no space to return.
const LEAST_CHANGES: u64 = 20;

#[test]
fn the_power_may_go_off_at_every_change_while_space_is_reclaimed() {
    for seed in 1..=if is_whole() { 3 } else { 1 } {
        for change in 0.. {
            let mut node = Node::new(seed);
            let mut engine = node.open().expect("there is power");
            (0..ACTS).for_each(|_| node.act(&mut engine).expect("there is power"));
            node.disk.cut_after(change);
            let is_over = engine.reclaim().is_ok();
            if is_over {
                node.check_logs(&engine).expect("there is power");
            }
            drop(engine);
            node.cut();
            node.open().expect("there is power");
            if is_over {
                assert!(change > LEAST_CHANGES, "space was reclaimed in only {change} changes");
                break;
            }
        }
    }
}
