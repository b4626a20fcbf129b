//! Tests of the trial runs that load the pages of a cold state.

use super::checkpoints::service;
use super::notes::note;
use super::*;

#[test]
fn the_calls_of_a_cold_batch_are_tried_while_the_first_one_waits_and_change_nothing() {
    let words = ["wait", "a=3", "->a", "b=4", "a..z", "due=500", "b", "open"];
    let run = move |is_cold| {
        let (peer, gate) = TestPeer::with_notes(&["a=1", "b=2"]);
        let mut host = peer.host(Isolation::Separate);
        service(&mut host).prefetcher.is_cold = is_cold;
        // Otherwise only the trial of the last call lets the first one end.
        if !is_cold {
            gate.open();
        }
        host.run(apply((4..).zip(words).map(|(index, word)| note(index, word)).collect()));
        assert!(!service(&mut host).prefetcher.is_cold, "nothing was read from the disk");
        host.at()
    };

    let (done, result) = channel();
    std::thread::spawn(move || done.send([true, false].map(run)));
    let [cold, warm] = result.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
    assert_eq!((cold, cold.0), (warm, Index(11)));
}
