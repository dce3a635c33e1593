#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;

use super::schedule::{WINDOW_BYTES_MAX, WINDOW_BYTES_MIN};
use super::*;

const LARGE: usize = 256 * 1024;
const CARELESS: usize = 1;
const OTHER: usize = 2;

struct Entered {
    ticket: Ticket,
    start: oneshot::Receiver<()>,
}

fn enter(schedule: &mut Schedule, connection: usize, bytes: usize) -> Option<Entered> {
    let (sender, start) = oneshot::channel();
    let ticket = schedule.enter(connection, bytes, sender)?;
    Some(Entered { ticket, start })
}

fn flood(schedule: &mut Schedule, count: usize) -> VecDeque<Entered> {
    (0..count)
        .map(|_| enter(schedule, CARELESS, LARGE).unwrap())
        .collect()
}

#[test]
fn only_a_window_of_a_flood_starts() {
    for (count, started) in [(8, 8), (9, 8), (240, 20), (1000, 32)] {
        let mut schedule = Schedule::new(usize::MAX);
        flood(&mut schedule, count);
        assert_eq!(schedule.waiting_bytes(), (count - started) * LARGE);
    }
}

#[test]
fn only_two_long_comparisons_start_however_many_connections_send_them() {
    let mut schedule = Schedule::new(usize::MAX);
    let bytes = bytes_for_visits(50_000);
    for connection in 0..64 {
        enter(&mut schedule, connection, bytes).unwrap();
    }
    assert_eq!(schedule.waiting_bytes(), 62 * bytes);
}

#[test]
fn another_connection_overtakes_a_flood() {
    let mut schedule = Schedule::new(usize::MAX);
    let writes = flood(&mut schedule, 50);
    let mut other = enter(&mut schedule, OTHER, LARGE / 2).unwrap();
    assert_eq!(other.start.try_recv(), Err(TryRecvError::Empty));
    schedule.leave(writes[0].ticket);
    assert_eq!(other.start.try_recv(), Ok(()));
    let mut modest = enter(&mut schedule, 3, 10_000).unwrap();
    assert_eq!(modest.start.try_recv(), Ok(()));
}

#[test]
fn modest_writes_of_many_connections_starve_no_large_one() {
    let mut schedule = Schedule::new(usize::MAX);
    let modest: Vec<_> = (1000..2000)
        .map(|connection| enter(&mut schedule, connection, 10_000).unwrap())
        .collect();
    let mut large = enter(&mut schedule, OTHER, LARGE).unwrap();
    assert_eq!(large.start.try_recv(), Ok(()));
    for write in modest.iter().chain([&large]) {
        schedule.leave(write.ticket);
        assert_eq!(schedule.waiting_bytes(), 0);
    }
}

#[test]
fn callers_that_leave_modest_writes_behind_are_limited_too() {
    const MODEST: usize = 16 * 1024;
    let mut schedule = Schedule::new(usize::MAX);
    let mut left = Vec::new();
    for connection in 0..1000 {
        let mut write = enter(&mut schedule, connection, MODEST).unwrap();
        if write.start.try_recv().is_ok() {
            schedule.note_abandoned(write.ticket);
            left.push(write.ticket);
        } else {
            schedule.leave(write.ticket);
        }
    }
    assert_eq!(left.len() * MODEST, 2 * WINDOW_BYTES_MIN);

    left.into_iter().for_each(|ticket| schedule.leave(ticket));
    flood(&mut schedule, 50);
    let mut modest = enter(&mut schedule, OTHER, MODEST).unwrap();
    assert_eq!(modest.start.try_recv(), Ok(()));
}

#[test]
fn a_full_queue_refuses_the_heaviest_connection() {
    let mut schedule = Schedule::new(20 * LARGE);
    let mut writes = flood(&mut schedule, 20);
    assert!(enter(&mut schedule, CARELESS, LARGE).is_none());
    let others: Vec<_> = (0..20)
        .filter_map(|_| enter(&mut schedule, OTHER, LARGE))
        .collect();
    assert_eq!(others.len(), 10);
    assert_eq!(writes[9].start.try_recv(), Err(TryRecvError::Empty));
    assert_eq!(writes[10].start.try_recv(), Err(TryRecvError::Closed));

    for write in writes.iter().rev().chain(&others) {
        schedule.leave(write.ticket);
    }
    flood(&mut schedule, 20);
    assert_eq!(schedule.waiting_bytes(), 12 * LARGE, "nothing was left behind");
}

#[test]
fn the_window_widens_only_while_writes_stay_fast() {
    let mut schedule = Schedule::new(usize::MAX);
    let mut writes = flood(&mut schedule, 50);
    for (took_ms, window) in [(100, WINDOW_BYTES_MAX), (200, WINDOW_BYTES_MIN)] {
        for _ in 0..200 {
            let ticket = writes.pop_front().unwrap().ticket;
            schedule.note_applied(ticket, Duration::from_millis(took_ms));
            schedule.leave(ticket);
            writes.extend(flood(&mut schedule, 1));
        }
        assert_eq!(schedule.waiting_bytes(), 50 * LARGE - window);
    }
}

#[tokio::test]
async fn a_late_write_is_refused_and_leaves_the_queue() {
    let queue = WriteQueue::new(usize::MAX);
    let now = Instant::now();
    let first = queue.turn(CARELESS, 2 * WINDOW_BYTES_MAX, now).await.unwrap();
    assert_eq!(queue.turn(CARELESS, LARGE, now).await.unwrap_err(), NoTurn::Late);
    assert_eq!(queue.waiting_bytes(), 0);
    first.applied();
    assert!(queue.turn(CARELESS, LARGE, now).await.is_ok());
}
