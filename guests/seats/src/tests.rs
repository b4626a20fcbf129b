use zraft_service::testing::Cluster;

use super::*;

fn start() -> Cluster {
    Cluster::new().on_timer(<Seats as events::Guest>::timer).on_session_ended(<Seats as events::Guest>::session_ended)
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

#[cfg(feature = "second")]
#[test]
fn the_second_version_finds_the_holds_of_the_first() {
    use exports::zraft::service::migration::Guest as _;
    const FIRST: Table<u64, Hold> = Table::new("holds");
    let mut cluster = start();
    let hold_of = |event: &str| Hold { event: event.to_owned(), seats: 1, until_ms: 7 };
    cluster.run(|| (0..2500).for_each(|id| FIRST.put(id, &hold_of(if id % 2 == 0 { "rustconf" } else { "other" }))));
    let held = |cluster: &mut Cluster| cluster.query(|| Seats::held("rustconf".to_owned()));
    assert_eq!(held(&mut cluster), []);
    assert_eq!(cluster.migrate(b"", Seats::migrate), Ok(3));
    let held = held(&mut cluster);
    assert_eq!((held.len(), held[1].clone()), (1250, Ticket { id: 2, until_ms: 7 }));
}
