//! Which connections clients open and keep, and what an idle one sends.

use std::time::Duration;

use tokio::time::sleep;

use super::cluster::{payload, query};
use super::network::Link;
use super::testbed::{GENEROUS_TIMEOUT, NodeFault, Testbed, first_peers, simulate};
use crate::client::connection::node_activity::NodeActivity;
use crate::client::{Client, LightSession, Session};

const SECOND: Duration = Duration::from_secs(1);

fn connected_nodes(testbed: &Testbed, client: &Client) -> Vec<usize> {
    let peers = first_peers(&testbed.cluster);
    (0..peers.len()).filter(|node| client.is_connected(peers[*node].node())).collect()
}

async fn open_session(testbed: &Testbed, client: &Client) -> Session {
    Session::connect(client.clone(), first_peers(&testbed.cluster), GENEROUS_TIMEOUT).await.unwrap().0
}

#[test]
fn further_clients_dial_only_the_leader_unless_they_read() {
    simulate(Link::FAST, 0, async |testbed| {
        testbed.cluster.update(|cluster| cluster.elect(Some(2)));
        let _first = open_session(&testbed, &testbed.client).await;

        let clients = [1, 4, 7].map(|first_choice| testbed.new_client(first_choice));
        let light = |client: &Client| LightSession::new(client.clone(), first_peers(&testbed.cluster));
        let _second = open_session(&testbed, &clients[0]).await;
        light(&clients[1]).write(payload(1, 0)).await.unwrap();
        light(&clients[2]).query(query(2, 0)).await.unwrap();

        sleep(SECOND).await;
        assert_eq!(clients.map(|client| connected_nodes(&testbed, &client)), [[2], [2], [1]]);
    });
}

#[test]
fn a_client_leaves_the_queue_for_a_follower_once_another_has_found_the_leader() {
    simulate(Link::FAST, 0, async |testbed| {
        testbed.cluster.update(|cluster| cluster.elect(Some(2)));
        let peers = first_peers(&testbed.cluster);
        let follower = NodeActivity::of(peers[0].node());
        let mut turns = Vec::new();
        while !follower.is_crowded() {
            turns.push(follower.turn_to_dial(SECOND).await);
        }

        let other = LightSession::new(testbed.new_client(2), peers);
        let (_session, written) = tokio::join!(open_session(&testbed, &testbed.client), other.write(payload(1, 0)));
        written.unwrap();

        drop(turns);
        sleep(SECOND).await;
        assert_eq!(connected_nodes(&testbed, &testbed.client), [2]);
    });
}

#[test]
fn a_hint_that_names_a_dead_leader_is_no_worse_than_none() {
    simulate(Link::FAST, 0, async |testbed| {
        testbed.light_session(GENEROUS_TIMEOUT).write(payload(1, 0)).await.unwrap();
        testbed.fail(0, NodeFault::Crash);
        testbed.cluster.update(|cluster| cluster.elect(Some(2)));

        let client = testbed.new_client(1);
        tokio::time::timeout(SECOND / 4, open_session(&testbed, &client)).await.unwrap();
    });
}

#[test]
fn the_connection_to_a_follower_closes_once_nothing_uses_it() {
    simulate(Link::FAST, 0, async |testbed| {
        testbed.cluster.update(|cluster| cluster.elect(Some(2)));
        let _session = open_session(&testbed, &testbed.client).await;
        assert_eq!(connected_nodes(&testbed, &testbed.client), [0, 2]);

        sleep(100 * SECOND).await;
        assert_eq!(connected_nodes(&testbed, &testbed.client), [2]);
    });
}

#[test]
fn the_only_connection_stays_open_without_requests() {
    simulate(Link::FAST, 0, async |testbed| {
        assert!(testbed.client.connect_to(first_peers(&testbed.cluster)[1].node()).await);
        sleep(100 * SECOND).await;
        assert_eq!(connected_nodes(&testbed, &testbed.client), [1]);
    });
}

#[test]
fn an_idle_session_sends_nothing_but_its_pings() {
    simulate(Link::FAST, 0, async |testbed| {
        let _session = open_session(&testbed, &testbed.client).await;
        sleep(6 * SECOND).await;

        let before = testbed.network.carried_datagrams();
        sleep(20 * SECOND).await;
        // Four times a ping, a pong and an ACK. QUIC skips a packet number now and then, which causes another ACK.
        let datagrams = testbed.network.carried_datagrams() - before;
        assert!((12..=16).contains(&datagrams), "{datagrams}");
    });
}
