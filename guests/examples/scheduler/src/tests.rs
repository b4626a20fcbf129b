use scheduler_api as api;
use zraft_backend::testing::Cluster;

use super::*;

fn submit(cluster: &mut Cluster<Jobs>, priority: u8, attempts: u32, delay_ms: Option<u64>) -> u64 {
    let job = NewJob { queue: "mail".into(), payload: "hi".into(), priority, attempts };
    cluster.call(api::submit(job, delay_ms)).unwrap()
}

fn claim(cluster: &mut Cluster<Jobs>) -> Option<Lease> {
    cluster.call(api::claim("ann".into(), 1000)).unwrap()
}

fn with_worker() -> (Cluster<Jobs>, Session) {
    let mut cluster = Cluster::start(b"").unwrap().with_timers();
    let session = cluster.open_session();
    cluster.call_in(session, api::register("ann".into(), vec!["mail".into()])).unwrap();
    (cluster, session)
}

#[test]
fn jobs_run_by_priority_until_they_are_done_or_dead() {
    let (mut cluster, _) = with_worker();
    let [low, high, late] = [(1, None), (5, None), (9, Some(60_000))].map(|it| submit(&mut cluster, it.0, 1, it.1));
    cluster.call(api::reprioritize(low, 7)).unwrap();
    assert_eq!(cluster.call(api::waiting("mail".into(), 10)), [low, high]);

    cluster.call(api::pause("mail".into(), true));
    assert_eq!(claim(&mut cluster), None);
    cluster.call(api::pause("mail".into(), false));

    let Lease { job, token, .. } = claim(&mut cluster).unwrap();
    cluster.call(api::complete(job, token)).unwrap();
    let Lease { job, token, .. } = claim(&mut cluster).unwrap();
    cluster.call(api::fail(job, token, "no route".into())).unwrap();
    assert_eq!(cluster.call(api::dead()), [high]);

    cluster.call(api::cancel(late)).unwrap();
    assert_eq!(cluster.call(api::job(late)), Err(Error::NoSuchJob(late)));
    assert_eq!(cluster.call(api::purge()), 2);
    cluster.check();
}

#[test]
fn a_job_is_tried_again_when_its_lease_or_its_worker_ends() {
    let (mut cluster, session) = with_worker();
    submit(&mut cluster, 1, 3, None);
    let Lease { job, token, .. } = claim(&mut cluster).unwrap();
    cluster.call(api::extend(job, token, 2000)).unwrap();
    cluster.wait_ms(2000 + RETRY_MS);
    assert_eq!(cluster.call(api::complete(job, token)), Err(Error::LeaseLost));

    claim(&mut cluster).unwrap();
    cluster.restart();
    cluster.end_session(session);
    cluster.wait_ms(RETRY_MS);
    assert_eq!((cluster.call(api::workers()), cluster.call(api::stats()).waiting), (vec![], 1));
    cluster.check();
}
