//! Every watcher makes progress, whatever the others do. Work is counted in calls of `catch_up`.

use super::*;

const BUDGET: CatchUpBudget = CatchUpBudget {
    changes: 50,
    bytes: 1 << 20,
};
/// The calls that one pass over the history takes.
const PASS: usize = 20;

/// A history that is not in the ring, and ends with the only change of the key `quiet`. All watchers scan it.
fn long_history() -> World {
    let mut world = World::new(HubOptions {
        ring_bytes: 0,
        stream_bytes_max: 2_000,
        ..HubOptions::default()
    });
    world.puts("busy", PASS * BUDGET.changes - 1);
    world.puts("quiet", 1);
    world.hub.key_span = 0;
    world
}

impl World {
    fn open_with(&mut self, request: WatchRequest) -> StreamId {
        let stream = self.hub.open();
        self.hub.create(stream, request);
        self.hub.take(stream);
        stream
    }

    fn turn(&mut self) {
        self.hub.catch_up(&self.machine.reader(), BUDGET).unwrap();
    }

    /// What a stream gets while a watcher of the whole history arrives before each call.
    fn read_in_storm(&mut self, stream: StreamId, calls: usize) -> Vec<Revision> {
        let mut seen = Vec::new();
        for _ in 0..calls {
            self.open_with(from("quiet", 2));
            self.turn();
            seen.extend(revisions(&self.hub.take(stream)));
        }
        seen
    }
}

#[test]
fn old_watchers_finish_while_others_keep_arriving() {
    let mut world = long_history();
    let last = world.hub.revision();
    for (start, calls) in [(2, 6 * PASS), (last - 1, 3), (last / 2, 6 * PASS), (2, 6 * PASS)] {
        let stream = world.open_with(from("quiet", start));
        assert_eq!(world.read_in_storm(stream, calls), [last], "from {start}");
    }
}

#[test]
fn watcher_with_many_events_keeps_its_pace_in_a_storm() {
    let mut world = long_history();
    let stream = world.open_with(from("busy", 2));
    let expected: Vec<Revision> = (2..world.hub.revision()).collect();
    assert_eq!(world.read_in_storm(stream, 12 * PASS), expected);
}

#[test]
fn watchers_from_different_revisions_share_a_pass() {
    let mut world = long_history();
    for n in (0..100).rev() {
        world.open_with(from("quiet", 2 + 5 * n));
    }
    for _ in 0..10 * PASS {
        world.turn();
    }
    assert_eq!(world.hub.watchers(), (100, 0));
    assert_eq!(world.hub.pending_events(), 100);
}

#[test]
fn watcher_of_a_quiet_key_needs_no_pass() {
    let mut world = long_history();
    world.hub.key_span = by_key::SPAN_MAX;
    let stream = world.open_with(from("quiet", 2));
    world.turn();
    assert_eq!(revisions(&world.hub.take(stream)), [world.hub.revision()]);
    assert_eq!(world.hub.watchers(), (1, 0));
}

/// The oldest stream and the nearest cohort never finish, so only the sweep serves the watcher between them.
#[test]
fn newcomers_that_read_by_key_do_not_hold_up_the_sweep() {
    let mut world = long_history();
    let last = world.hub.revision();
    let newcomers = world.hub.open();
    let between = world.open_with(from("quiet", last / 2));
    for _ in 0..2 * PASS {
        world.hub.create(newcomers, from("absent", last));
        world.hub.key_span = by_key::SPAN_MAX;
        for _ in 0..BUDGET.changes {
            world.hub.create(newcomers, from("absent", 2));
        }
        world.hub.key_span = 0;
        world.hub.take(newcomers);
        world.turn();
    }
    assert_eq!(revisions(&world.hub.take(between)), [last]);
}

#[test]
fn busy_watcher_does_not_starve_another_on_its_stream() {
    let mut world = World::new(HubOptions {
        stream_bytes_max: 1_000,
        ..HubOptions::default()
    });
    world.run(put("large", &"x".repeat(2_000)));
    let stream = world.open_with(on("busy"));
    world.hub.create(stream, from("large", 2));

    // The queue is never empty when the lagging watcher has its turn.
    let mut seen = Vec::new();
    for _ in 0..2 {
        world.puts("busy", 1);
        world.turn();
        seen.extend(revisions(&world.hub.take(stream)));
    }
    assert_eq!(seen, [3, 4, 2]);
}

#[test]
fn progress_request_waits_for_a_parked_watcher_until_it_is_synced_or_canceled() {
    for cancels in [false, true] {
        let mut world = World::new(HubOptions {
            stream_bytes_max: 100,
            ..HubOptions::default()
        });
        let stream = world.open_with(on("a"));
        world.watch(stream, on("b"));
        world.puts("a", 2);
        world.hub.progress_request(stream);
        assert_eq!(world.hub.watchers(), (2, 1));
        assert!(!world.hub.can_catch_up());

        if cancels {
            world.hub.cancel(stream, 0);
        } else {
            assert_eq!(world.hub.take(stream).len(), 1);
            world.catch_up();
        }
        let progress = WatchOutput::Progress {
            watch_id: -1,
            revision: 3,
        };
        assert_eq!(world.hub.take(stream).last(), Some(&progress));

        world.puts("b", 2);
        world.hub.close(stream);
        assert_eq!((world.hub.watchers(), world.hub.pending_events()), ((0, 0), 0));
    }
}

#[test]
fn stream_that_is_set_aside_is_listed_again_when_its_client_reads() {
    let mut world = World::new(HubOptions::default());
    let stream = world.open_with(on("a"));
    world.puts("a", 1);
    world.hub.set_aside(stream);
    assert_eq!(world.hub.streams_with_output().next(), None);
    world.hub.set_behind(stream, false);
    assert_eq!(world.hub.streams_with_output().next(), Some(stream));
}
