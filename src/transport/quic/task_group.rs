//! Runs the tasks of a client's endpoint as one.
//!
//! A reply passes from the socket's task to the connection's, and on to the stream's. The next request goes back the same
//! way. On a busy thread, each of those steps waits behind all other tasks. The connection's state then leaves the CPU's
//! cache, and QUIC's ACK delay expires, so that the ACK needs a datagram of its own. In a group, the next step runs at
//! once.
//!
//! A multi-threaded runtime already runs a woken task next, and a group would limit a client to one of its threads. So
//! tasks stay separate there.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;

pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Maximum number of members, each of which has a bit in [`Wakeups`]. Further tasks run by themselves.
const MAX_MEMBERS: u32 = 62;

/// The bit that says that a task was spawned.
const SPAWNED: u64 = 1 << MAX_MEMBERS;

/// The bit that says that the group is running or scheduled.
const AWAKE: u64 = SPAWNED << 1;

/// Maximum number of rounds through the members before other tasks get a turn. This replaces tokio's budget, which one
/// member could use up for all. A round is short, because quinn limits how much it reads and sends in one poll.
const MAX_ROUNDS: usize = 4;

/// Starts the tasks of an endpoint. By default, each runs by itself on the current runtime.
#[derive(Clone, Debug, Default)]
pub(super) struct Spawner {
    group: Option<mpsc::UnboundedSender<Task>>,
}

impl Spawner {
    /// Starts a group, if the current runtime has a single thread. The first task must be the socket's.
    pub(super) fn grouping() -> Self {
        if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
            return Self::default();
        }
        let (sender, spawned) = mpsc::unbounded_channel();
        tokio::spawn(unconstrained(Group::run(spawned)));
        Self { group: Some(sender) }
    }

    pub(super) fn spawn(&self, task: Task) {
        let Some(group) = &self.group else { return drop(tokio::spawn(task)) };
        // If the group has ended with its runtime, the task must still run, to report that the socket is gone.
        if let Err(refused) = group.send(task) {
            tokio::spawn(refused.0);
        }
    }
}

struct Group {
    wakeups: Arc<Wakeups>,
    /// The socket's task, and then the others from the newest to the oldest. So a connection runs after its streams, and
    /// has all that was received or written before it acts on a timer.
    members: Vec<Member>,
    /// `None` once all spawners are dropped.
    spawned: Option<mpsc::UnboundedReceiver<Task>>,
}

struct Member {
    bit: u64,
    waker: Waker,
    task: Task,
}

/// Which members were woken.
struct Wakeups {
    bits: AtomicU64,
    group: Waker,
}

struct BitWaker {
    wakeups: Arc<Wakeups>,
    bit: u64,
}

impl Group {
    async fn run(spawned: mpsc::UnboundedReceiver<Task>) {
        // This is the whole future of a tokio task, so its waker never changes.
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let wakeups = Arc::new(Wakeups { bits: AtomicU64::new(AWAKE | SPAWNED), group: waker });
        let mut group = Self { wakeups, members: Vec::new(), spawned: Some(spawned) };
        poll_fn(|_| group.poll()).await;
    }

    fn poll(&mut self) -> Poll<()> {
        for _ in 0..MAX_ROUNDS {
            if self.wakeups.take(SPAWNED) {
                self.add_spawned();
            }
            self.members.retain_mut(|member| !self.wakeups.take(member.bit) || member.poll().is_pending());

            if self.members.is_empty() && self.spawned.is_none() {
                return Poll::Ready(());
            }
            if self.wakeups.try_sleep(self.used_bits() | SPAWNED) {
                return Poll::Pending;
            }
        }
        self.wakeups.group.wake_by_ref();
        Poll::Pending
    }

    fn add_spawned(&mut self) {
        let waker = self.waker(SPAWNED);
        while let Some(spawned) = &mut self.spawned {
            match spawned.poll_recv(&mut Context::from_waker(&waker)) {
                Poll::Ready(Some(task)) => self.add(task),
                Poll::Ready(None) => self.spawned = None,
                Poll::Pending => return,
            }
        }
    }

    fn add(&mut self, task: Task) {
        let first_free = self.used_bits().trailing_ones();
        if first_free == MAX_MEMBERS {
            return drop(tokio::spawn(task));
        }

        let bit = 1 << first_free;
        let waker = self.waker(bit);
        waker.wake_by_ref();
        self.members.insert(self.members.len().min(1), Member { bit, waker, task });
    }

    fn used_bits(&self) -> u64 {
        self.members.iter().map(|member| member.bit).sum()
    }

    fn waker(&self, bit: u64) -> Waker {
        Arc::new(BitWaker { wakeups: Arc::clone(&self.wakeups), bit }).into()
    }
}

impl Member {
    /// A panic ends only this member, as it would end only its own task.
    fn poll(&mut self) -> Poll<()> {
        let poll = || self.task.as_mut().poll(&mut Context::from_waker(&self.waker));
        catch_unwind(AssertUnwindSafe(poll)).unwrap_or(Poll::Ready(()))
    }
}

impl Wakeups {
    /// Clears a bit, and returns whether it was set.
    fn take(&self, bit: u64) -> bool {
        let is_set = self.bits.load(Ordering::Acquire) & bit != 0;
        if is_set {
            self.bits.fetch_and(!bit, Ordering::AcqRel);
        }
        is_set
    }

    /// Clears all bits, unless one of these is set. Others come from the wakers of members that have ended.
    fn try_sleep(&self, used_bits: u64) -> bool {
        let bits = self.bits.load(Ordering::Acquire);
        bits & used_bits == 0 && self.bits.compare_exchange(bits, 0, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Wake for BitWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.wakeups.bits.fetch_or(self.bit | AWAKE, Ordering::AcqRel) & AWAKE == 0 {
            self.wakeups.group.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::{Barrier, oneshot};

    use super::*;

    /// The paused clock advances only once all tasks wait.
    async fn until_idle() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_another_wakes_runs_before_other_tasks() {
        let spawner = Spawner::grouping();
        let (start, started) = oneshot::channel();
        let (pass, passed) = oneshot::channel();
        let (finish, mut finished) = oneshot::channel();
        spawner.spawn(Box::pin(async { finish.send(passed.await.unwrap()).unwrap() }));
        spawner.spawn(Box::pin(async { pass.send(started.await.unwrap()).unwrap() }));
        until_idle().await;

        start.send(7).unwrap();
        assert_eq!(tokio::spawn(async move { finished.try_recv() }).await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn all_tasks_run_beside_one_that_never_rests_and_one_that_panics() {
        let spawner = Spawner::grouping();
        spawner.spawn(Box::pin(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        })));
        spawner.spawn(Box::pin(async { panic!("on purpose") }));

        let count = 2 * MAX_MEMBERS as usize;
        let barrier = Arc::new(Barrier::new(count + 1));
        for _ in 0..count {
            let barrier = Arc::clone(&barrier);
            spawner.spawn(Box::pin(async move {
                barrier.wait().await;
            }));
        }
        barrier.wait().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_ignores_former_members_and_ends_with_its_spawner() {
        let spawner = Spawner::grouping();
        spawner.spawn(Box::pin(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Ready(())
        })));
        until_idle().await;

        drop(spawner);
        until_idle().await;
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    }
}
