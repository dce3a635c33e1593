//! Slowness that lasts for a whole world. It is no fault: healing does not end it, and a slow member counts as healthy.

use kvorum_raft::Micros;
use kvorum_testkit::Random;

use crate::network::HostId;

/// A delay of some or all machines.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delay {
    pub time: Micros,
    /// How many of three machines have it.
    thirds: u64,
}

impl Delay {
    fn on_some_hosts(random: &mut Random, time: Micros) -> Delay {
        let thirds = *random.pick(&[1, 2, 3, 3]);
        Delay { time, thirds }
    }

    pub(crate) fn of(self, host: HostId) -> Micros {
        if host % 3 < self.thirds { self.time } else { 0 }
    }
}

/// These times are added to the short, random ones of the profile. The default adds nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slowness {
    /// Each sync of a log.
    pub sync: Delay,
    /// Each batch of an applier.
    pub apply: Delay,
    /// Each KiB on a lane to a machine.
    pub kibibyte: Delay,
    /// Each message between members, one way.
    pub latency: Micros,
}

impl Slowness {
    /// Each part is slow in a third of the worlds.
    pub(crate) fn draw(random: &mut Random, election_timeout: Micros) -> Slowness {
        let mut percent_of_timeout = |choices: &[u64]| match random.one_in(3) {
            true => election_timeout * random.pick(choices) / 100,
            false => 0,
        };
        let sync = percent_of_timeout(&[2, 10, 25, 50, 100, 250]);
        let apply = percent_of_timeout(&[2, 10, 25]);
        let kibibyte = percent_of_timeout(&[1, 3, 12]);
        let latency = percent_of_timeout(&[2, 5, 10, 17, 33]);
        Slowness {
            sync: Delay::on_some_hosts(random, sync),
            apply: Delay::on_some_hosts(random, apply),
            kibibyte: Delay::on_some_hosts(random, kibibyte),
            latency,
        }
    }

    /// What it adds to the replication of one full append, which may have to wait for the sync before its own.
    pub(crate) fn round(&self) -> Micros {
        2 * self.latency + 4 * self.kibibyte.time + 2 * self.sync.time + self.apply.time
    }
}
