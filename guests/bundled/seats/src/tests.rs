use zraft_service::testing::Cluster;

use super::*;

fn start() -> Cluster {
    Cluster::of(DESCRIPTION).on_timer(<Seats as events::Guest>::timer)
}

fn hold(cluster: &mut Cluster, seats: u32) -> Result<Ticket, String> {
    cluster.call(|| Seats::hold("rustconf".to_owned(), seats))
}

fn free(cluster: &mut Cluster) -> u32 {
    cluster.query(|| Seats::free("rustconf".to_owned()))
}

#[test]
fn held_seats_are_free_again_after_a_while() {
    let mut cluster = start();
    let ticket = hold(&mut cluster, 2).unwrap();
    assert_eq!(ticket.until_ms, cluster.now_ms() + 30_000);
    cluster.wait_ms(29_999);
    assert_eq!(free(&mut cluster), 98);
    cluster.wait_ms(1);
    assert_eq!(free(&mut cluster), 100);
    assert!(cluster.call(|| Seats::confirm(ticket.id)).is_err());
}

#[test]
fn sold_seats_stay_sold() {
    let mut cluster = start();
    let ticket = hold(&mut cluster, 60).unwrap();
    assert_eq!(hold(&mut cluster, 41), Err("40 seats are free".to_owned()));
    assert!(hold(&mut cluster, 0).is_err());
    cluster.call(|| Seats::confirm(ticket.id)).unwrap();
    assert!(cluster.call(|| Seats::confirm(ticket.id)).is_err(), "only once");
    cluster.wait_ms(60_000);
    assert_eq!((free(&mut cluster), cluster.query(|| Seats::sold("rustconf".to_owned()))), (40, 60));
    assert!(cluster.call(|| Seats::set_capacity("rustconf".to_owned(), 59)).is_err());
    cluster.call(|| Seats::set_capacity("rustconf".to_owned(), 60)).unwrap();
    assert_eq!(free(&mut cluster), 0);
}

#[test]
fn presence_ends_with_the_session() {
    let mut cluster = start();
    let here = || Seats::here("rustconf".to_owned());
    assert!(cluster.call(here).is_err(), "without a session");
    let sessions = [cluster.open_session(), cluster.open_session()];
    for session in sessions {
        cluster.client().session(session).call(here).unwrap();
        cluster.client().session(session).call(here).unwrap();
    }
    let present = |cluster: &mut Cluster| cluster.query(|| Seats::present("rustconf".to_owned()));
    assert_eq!(present(&mut cluster), 2);
    cluster.end_session(sessions[0]);
    assert_eq!(present(&mut cluster), 1);
}

#[test]
fn a_client_cannot_tie_a_hold_to_its_session() {
    let mut cluster = start();
    let client = cluster.client().user("ann").ephemeral();
    assert!(client.may_call("here") && !client.may_call("hold"));
}

#[cfg(feature = "second")]
#[test]
fn the_second_version_lists_the_holds_of_an_event() {
    let mut cluster = start();
    let ticket = hold(&mut cluster, 2).unwrap();
    cluster.call(|| Seats::hold("other".to_owned(), 1)).unwrap();
    assert_eq!(cluster.query(|| Seats::held("rustconf".to_owned())), [ticket]);
}
