//! Programs spawn the client's calls, so their futures must stay `Send`. `tests/api/check` cannot see that. The compiler
//! checks this file, and nothing runs it.

use zraft::client::{Client, Election, Follow, Lease, LightSession, Locks, Session};

fn is_send(_: impl Future + Send) {}

fn any<T>() -> T {
    unreachable!("nothing calls this")
}

const _: fn(&Client) = |client| {
    is_send(client.access(any(), any()));
    is_send(client.backup(any(), any()));
    is_send(client.call(any(), any(), any()));
    is_send(client.canary(any(), any(), any(), any(), any()));
    is_send(client.change_settings(any(), any(), any()));
    is_send(client.change_timer(any(), any(), any(), any()));
    is_send(client.create(any()));
    is_send(client.data_writer(any()));
    is_send(client.delete(any(), any()));
    is_send(client.delete_by_force(any(), any()));
    is_send(client.get_conf(any(), any()));
    is_send(client.logs(any()));
    is_send(client.members(any()));
    is_send(client.plan_upgrade(any(), any(), any()));
    is_send(client.read_data(any(), any(), any()));
    is_send(client.report(any()));
    is_send(client.restore(any()));
    is_send(client.serving_leader(any(), any()));
    is_send(client.set_access(any(), any(), any(), any()));
    is_send(client.set_new_conf(any(), any(), any(), any()));
    is_send(client.settings(any(), any()));
    is_send(client.status(any()));
    is_send(client.tables(any(), any(), any()));
    is_send(client.timers(any(), any(), any()));
    is_send(client.transfer(any(), any(), any()));
    is_send(client.upgrade(any(), any(), any(), any()));
    is_send(LightSession::connect(any(), any()));
    is_send(Session::connect(any(), any(), any()));
};

const _: fn(&Locks, &Election, &Lease, &mut Follow) = |locks, election, lease, follow| {
    is_send(locks.acquire(any()));
    is_send(locks.try_acquire(any()));
    is_send(election.campaign(""));
    is_send(lease.lost());
    is_send(Lease::release(any()));
    is_send(follow.next());
};
