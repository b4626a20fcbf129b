//! A worker and a dashboard of the scheduler, which make each of its calls.

use std::time::Duration;

use scheduler_api::{self as api, Error, Lease, NewJob, SchedulerApi};
use zraft::{CallError, Result, Updates};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let zraft = zraft::connect_from_env().await?;
    let jobs = zraft.cluster::<SchedulerApi>("jobs").await?;
    let mut workers = jobs.follow(api::workers());

    let session = jobs.session(Duration::from_secs(10)).await?;
    session.call(api::register("ann".into(), vec!["mail".into()])).await?;
    until(&mut workers, |workers| workers.len() == 1).await?;

    let mail = |priority| NewJob { queue: "mail".into(), payload: "hi".into(), priority, attempts: 1 };
    let low = jobs.call_once("first mail", api::submit(mail(1), None)).await?;
    assert_eq!(jobs.call_once("first mail", api::submit(mail(1), None)).await?, low);
    let high = jobs.call(api::submit(mail(5), None)).await?;
    let late = jobs.call(api::submit(mail(9), Some(600_000))).await?;
    jobs.call(api::reprioritize(low, 7)).await?;
    assert_eq!(jobs.call(api::waiting("mail".into(), 10)).await?, [low, high]);

    let claim = async || jobs.call(api::claim("ann".into(), 60_000)).await;
    jobs.call(api::pause("mail".into(), true)).await?;
    assert_eq!((claim().await?, jobs.call(api::stats()).await?.paused.len()), (None, 1));
    jobs.call(api::pause("mail".into(), false)).await?;

    let Lease { job, token, .. } = claim().await?.expect("two jobs wait");
    jobs.call(api::extend(job, token, 120_000)).await?;
    jobs.call(api::complete(job, token)).await?;
    assert!(matches!(jobs.call(api::complete(job, token)).await, Err(CallError::Returned(Error::LeaseLost))));

    let Lease { job, token, .. } = claim().await?.expect("one job waits");
    jobs.call(api::fail(job, token, "no route".into())).await?;
    assert_eq!(jobs.call(api::dead()).await?, [high]);

    let mut late_job = jobs.follow(api::job(late));
    until(&mut late_job, Result::is_ok).await?;
    jobs.call(api::cancel(late)).await?;
    until(&mut late_job, |job| *job == Err(Error::NoSuchJob(late))).await?;

    session.close().await?;
    until(&mut workers, Vec::is_empty).await?;
    println!("purged {}", jobs.call(api::purge()).await?);
    Ok(())
}

/// Waits until a followed query has an answer that meets a condition.
async fn until<T>(answers: &mut Updates<T>, is_wanted: impl Fn(&T) -> bool) -> Result<()> {
    while !is_wanted(&answers.next().await.expect("updates end only after an error")?) {}
    Ok(())
}
