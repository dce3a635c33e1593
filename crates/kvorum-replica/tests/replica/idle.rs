//! Three replicas that wake only when they ask for it. Time stands still during requests, so no heartbeat or sweep can make up for a
//! lost wake-up.

use kvorum_replica::{AdminRequest, Input};

use crate::cluster::{Cluster, SECOND};

impl Cluster {
    #[track_caller]
    fn check_that_applying_answers(&mut self) {
        assert_eq!(self.answers, 0, "the request does not wait for an applier");
        self.apply();
        assert_eq!(std::mem::take(&mut self.answers), 1);
    }

    fn timer_wakes_in_a_second(&mut self, at: usize) -> u64 {
        let before = self.members[at].timer_wakes;
        self.pass(SECOND);
        self.members[at].timer_wakes - before
    }
}

#[test]
fn replica_sweeps_often_only_while_it_has_work() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        assert!(cluster.timer_wakes_in_a_second(at) <= 6);
        cluster.step(at, Input::Space { exhausted: true });
        assert!(cluster.timer_wakes_in_a_second(at) >= 15);
        cluster.step(at, Input::Space { exhausted: false });
        cluster.pass(30 * SECOND);
    }
}

#[test]
fn report_of_a_lone_write_waits_for_the_next_sweep() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        cluster.write(at);
        assert_eq!(cluster.apply(), 0);
        cluster.pass(SECOND / 19);
        for member in &cluster.members {
            let status = member.replica.status();
            assert_eq!((status.applied, status.writes_waiting), (status.last.index, 0));
        }
    }
}

#[test]
fn applier_wakes_a_replica_with_a_waiting_read() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        cluster.write(cluster.leader());
        cluster.read(at);
        cluster.check_that_applying_answers();
    }
}

#[test]
fn applier_wakes_a_leader_with_a_waiting_renewal() {
    let mut cluster = Cluster::new();
    cluster.grant();
    for at in 0..3 {
        cluster.write(at);
        cluster.renew(at);
        cluster.check_that_applying_answers();
    }
}

#[test]
fn applier_wakes_a_leader_with_a_change_of_members() {
    let mut cluster = Cluster::new();
    let follower = (cluster.leader() + 1) % 3;
    cluster.administer(AdminRequest::Remove(follower as u64 + 1));
    cluster.check_that_applying_answers();
}

#[test]
fn applier_wakes_all_replicas_with_the_first_entry_of_a_term() {
    let mut cluster = Cluster::new();
    cluster.administer(AdminRequest::Transfer(0));
    assert_eq!(cluster.apply(), 3);
}

#[test]
fn backlog_is_applied_to_its_end() {
    let mut cluster = Cluster::new();
    for _ in 0..20 {
        cluster.write(cluster.leader());
    }
    cluster.apply();
    for member in &cluster.members {
        assert_eq!(member.applier.applied(), member.replica.raft().last());
    }
}

#[test]
fn idle_leader_ends_a_lease_within_one_sweep_of_its_deadline() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    // Each round meets the sweeps in another phase.
    for _ in 0..8 {
        cluster.grant();
        cluster.pass(60 * SECOND - 1);
        assert!(cluster.members[leader].replica.is_idle());
        assert_eq!(cluster.members[leader].replica.status().leases, 1);
        cluster.pass(SECOND / 19);
        assert_eq!(cluster.members[leader].replica.status().leases, 0);
    }
}
