//! The state machines of the sites, their clients and their operator, and the rules that must hold between them.

mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use kvorum_client::Bytes;
use kvorum_model::{
    Command, DeleteRangeRequest, Error, IdempotencyKey, KeyRange, LogEntry, Once, Origin, PutRequest,
    RangeRequest, Revision, Setting,
};
use kvorum_mvcc::follow::{Following, Phase, SiteStep, Step};
use kvorum_mvcc::site::{
    Call, Feed, Handover, Kinship, Lineage, Order, Page, Reign, Role, Site, SiteId, SiteInfo, Wish,
};
use kvorum_mvcc::{
    Applied, ApplyEntry, FEATURE_LEVEL, MemStore, Options, Payload, ReadView, StateMachine, Store,
};
use kvorum_testkit::Random;

use self::tokens::Tokens;
use super::{Bug, Switches};

pub(super) const SITES: usize = 3;

pub(super) fn id_of(site: usize) -> SiteId {
    site as SiteId + 1
}

/// How often each thing has happened.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub planned: u32,
    pub unsealed: u32,
    pub snapshots: u32,
    pub forced: u32,
    pub fenced: u32,
    pub rejoined: u32,
    pub replayed: u32,
    pub revoked: u32,
}

impl Tally {
    pub fn plus(self, other: Tally) -> Tally {
        Tally {
            planned: self.planned + other.planned,
            unsealed: self.unsealed + other.unsealed,
            snapshots: self.snapshots + other.snapshots,
            forced: self.forced + other.forced,
            fenced: self.fenced + other.fenced,
            rejoined: self.rejoined + other.rejoined,
            replayed: self.replayed + other.replayed,
            revoked: self.revoked + other.revoked,
        }
    }
}

/// A write that a client was told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Acknowledged {
    unix_ms: u64,
    reign: u64,
    revision: Revision,
}

/// A revision, and key, revision, version and lease of each record. It tells the states of different histories apart.
type Fingerprint = (Revision, Vec<(Bytes, Revision, i64, i64)>);
type Effect = Box<dyn FnOnce(&mut World)>;

pub(super) struct World {
    pub random: Random,
    pub has_faults: bool,
    pub bug: Bug,
    pub now_ms: u64,
    pub under_way: Vec<Effect>,
    switches: Switches,
    machines: Vec<StateMachine<MemStore>>,
    /// A state of each site from a moment ago.
    stale: Vec<ReadView<MemStore>>,
    /// Each state that a writer has had, with the writes that led to it.
    states: BTreeMap<Fingerprint, Rc<BTreeSet<Acknowledged>>>,
    acknowledged: Vec<Acknowledged>,
    /// Those of them that had an idempotency key, with their entries.
    keyed: Vec<(Acknowledged, LogEntry)>,
    tokens: Tokens,
    /// The reigns that each site has had, copied from, or handed over to.
    reigns: [BTreeSet<u64>; SITES],
    tally: Tally,
    violation: Option<String>,
}

impl World {
    pub fn new(seed: u64, switches: Switches, bug: Bug) -> World {
        let machines: Vec<_> = (0..SITES)
            .map(|_| StateMachine::open(MemStore::new(), Options::default()).unwrap())
            .collect();
        let mut world = World {
            random: Random::new(seed),
            has_faults: true,
            bug,
            now_ms: 1,
            under_way: Vec::new(),
            switches,
            stale: machines.iter().map(|machine| machine.reader().view()).collect(),
            machines,
            states: BTreeMap::from([((1, Vec::new()), Rc::default())]),
            acknowledged: Vec::new(),
            keyed: Vec::new(),
            tokens: Tokens::default(),
            reigns: [const { BTreeSet::new() }; SITES],
            tally: Tally::default(),
            violation: None,
        };
        for site in 0..SITES {
            let name = Command::ClusterInit {
                uuid: id_of(site).into(),
                election_timeout_ms: 1000,
            };
            world.commit(site, name);
            // One site is not upgraded yet.
            let level = if site == 1 {
                kvorum_mvcc::SITES
            } else {
                FEATURE_LEVEL
            };
            world.commit(site, Command::ClusterSetting(Setting::FeatureLevel(level)));
        }
        world.enable_authentication(0);
        for site in 1..SITES {
            world.order(site, Order::Attach);
            world.order(0, Order::Enrol(world.view(site).card()));
        }
        world
    }

    pub fn view(&self, site: usize) -> ReadView<MemStore> {
        self.machines[site].reader().view()
    }

    pub fn following(&self, site: usize) -> Arc<Following> {
        self.view(site).following().unwrap_or_default()
    }

    fn site(&self, site: usize) -> Site {
        self.following(site).site.clone().unwrap_or_default()
    }

    fn writers(&self) -> Vec<usize> {
        (0..SITES)
            .filter(|site| !self.machines[*site].reader().is_following())
            .collect()
    }

    fn fingerprint(&self, site: usize) -> Fingerprint {
        let all = RangeRequest {
            range: KeyRange::prefix(b""),
            keys_only: true,
            ..RangeRequest::default()
        };
        let view = self.view(site);
        let records = view.range_within(&all, usize::MAX).unwrap().kvs.into_iter();
        let records = records.map(|kv| (kv.key, kv.mod_revision, kv.version, kv.lease));
        (view.revision(), records.collect())
    }

    /// The writes that a site has.
    fn writes(&mut self, site: usize) -> Rc<BTreeSet<Acknowledged>> {
        let known = self.states.get(&self.fingerprint(site)).cloned();
        self.require(known.is_some(), "a site has a state that no writer had");
        known.unwrap_or_default()
    }

    fn require(&mut self, holds: bool, violation: &str) {
        if !holds && self.violation.is_none() {
            self.violation = Some(violation.to_owned());
        }
    }

    fn commit(&mut self, site: usize, command: Command) -> bool {
        let entry = LogEntry::new(Origin::default(), command);
        self.apply_as_root(site, entry).result.is_ok()
    }

    fn apply_as_root(&mut self, site: usize, entry: LogEntry) -> Applied {
        let caller = Some(self.root(site));
        self.apply(site, &LogEntry { caller, ..entry })
    }

    fn apply(&mut self, site: usize, entry: &LogEntry) -> Applied {
        let machine = &mut self.machines[site];
        let revision = machine.revision();
        let entry = ApplyEntry {
            index: machine.applied().1 + 1,
            term: 1,
            payload: Payload::Command(entry.encode()),
        };
        let applied = machine.apply(&[entry]).unwrap().replies.remove(0);
        let has_grown = machine.revision() >= revision;
        self.require(has_grown, "a revision has gone back");
        applied
    }

    /// Repeats the keyed writes of a reign at its successor, and without forced switches those of all reigns.
    fn retry_keyed_writes(&mut self, site: usize, reign: u64) {
        for (write, entry) in self.keyed.clone() {
            if write.reign == reign || self.switches == Switches::Planned {
                let retry = self.apply_as_root(site, entry);
                let is_replayed = retry.result.is_ok() && retry.revision == write.revision;
                let is_refused = matches!(
                    retry.result,
                    Err(Error::IdempotencyKeysMissing | Error::FeatureLevelTooLow)
                );
                self.tally.replayed += u32::from(is_replayed);
                self.require(
                    is_replayed || is_refused,
                    "a retry has run again after a planned switch",
                );
            }
        }
    }

    /// Asks a new primary for the keys of all writes that it lacks. Without room for a new key, none of them runs.
    fn check_keys_of_lost_writes(&mut self, site: usize) {
        let writes = self.writes(site);
        for (write, mut entry) in self.keyed.clone() {
            if let Some(Once::Key(key)) = &mut entry.once
                && !writes.contains(&write)
            {
                key.keys_max = 0;
                let is_refused = self.apply_as_root(site, entry).result.is_err();
                self.require(is_refused, "a retry is acknowledged without its write");
            }
        }
    }

    pub fn step(&mut self, site: usize, step: &Step, sequence: u64) -> bool {
        let before = self.site(site);
        let step = match (step, self.bug) {
            (Step::Site(SiteStep::Handover(_)), Bug::KeysDropped) => {
                &Step::Site(SiteStep::Handover(Handover::default()))
            }
            (Step::Accounts(_), Bug::AccountsDropped) => &Step::Accounts(self.view(site).auth().accounts()),
            _ => step,
        };
        let part = step.parts(sequence, usize::MAX).remove(0);
        let is_done = self.commit(site, Command::StandbyPart(part));
        let after = self.site(site);
        if after.role == Role::Writer {
            self.reigns[site].insert(after.lineage.head());
        }
        if let Role::Sealed { successor } = after.role {
            self.reigns[site].insert(successor);
        }
        match (before.role, after.role, step) {
            (_, _, Step::Site(SiteStep::Install(_))) if is_done => self.tally.snapshots += 1,
            (Role::Sealed { .. }, Role::Writer, Step::Order(Order::Unseal(_))) => self.tally.unsealed += 1,
            (Role::Standby, Role::Writer, Step::Promote(..)) => {
                self.tally.planned += 1;
                // A source that is forced during the switch goes on under another reign.
                let writes = self.writes(site);
                let mut of_source = self
                    .acknowledged
                    .iter()
                    .filter(|write| write.reign == before.lineage.head());
                let has_all = of_source.all(|write| writes.contains(write));
                self.require(has_all, "a planned switch has lost a write");
                self.retry_keyed_writes(site, before.lineage.head());
                self.check_keys_of_lost_writes(site);
                self.check_tokens(site);
            }
            _ => {}
        }
        is_done
    }

    pub fn order(&mut self, site: usize, order: Order) -> bool {
        self.step(site, &Step::Order(order), 0)
    }

    pub fn call(&mut self, site: usize, mut call: Call) -> SiteInfo {
        // A client that repeats a call leaves the first attempt under way.
        if self.has_faults && call.fences() && self.random.one_in(2) {
            let (again, due_ms) = (call.clone(), self.now_ms + self.random.below(200));
            let effect = Box::new(move |world: &mut World| _ = world.call(site, again));
            self.under_way.insert(0, delayed(effect, due_ms));
        }
        let before = self.site(site);
        match (&mut call, self.bug, before.role) {
            (Call::Unseal(seal), Bug::UnsealAny, Role::Sealed { successor }) => seal.successor = successor,
            (Call::Announce(card), Bug::YieldsToAll, _) => card.lineage = self.continued(site, card, 1),
            (Call::Announce(card), Bug::LateBranch, _) if card.lineage.contains(before.lineage.head()) => {
                card.lineage = self.continued(site, card, self.view(site).revision());
            }
            _ => {}
        }
        if let Some(order) = call.clone().order(self.now_ms) {
            self.order(site, order);
        }
        if let (Call::Announce(card), Role::Fenced { branch }) = (&call, self.site(site).role)
            && before.role.is_source()
        {
            self.check_fence(site, branch, card);
        }
        self.view(site).card()
    }

    /// The lineage of a site, followed by the caller's reign.
    fn continued(&self, site: usize, caller: &SiteInfo, branch: Revision) -> Lineage {
        let mut lineage = self.site(site).lineage;
        let id = caller.lineage.head();
        lineage.push(Reign {
            id,
            branch,
            ..Reign::default()
        });
        lineage
    }

    fn check_fence(&mut self, site: usize, branch: Revision, by: &SiteInfo) {
        self.tally.fenced += 1;
        let caller = by.id as usize - 1;
        let is_successor = self.reigns[caller].contains(&self.site(site).lineage.head());
        self.require(is_successor, "a site is fenced by one that has never copied it");
        // A late call may come from a site that has dropped its data since.
        if self.site(caller).lineage.contains(by.lineage.head()) {
            let (own, theirs) = (self.writes(site), self.writes(caller));
            let is_listed = own.difference(&theirs).all(|write| write.revision > branch);
            self.require(is_listed, "a fenced site has a lost write below its branch");
        }
    }

    pub fn page(&mut self, site: usize, source: usize, wish: &Wish) -> Page {
        self.reigns[site].extend(self.reigns[source].clone());
        let is_stale = self.bug == Bug::StalePage && self.stale[source].revision() >= wish.revision;
        let view = if is_stale {
            self.stale[source].clone()
        } else {
            self.view(source)
        };
        let page = view.answer(wish, self.view(site).card().feature_level).unwrap();
        Page {
            card: self.view(source).card(),
            ..page
        }
    }

    pub fn snapshot(&mut self, site: usize, source: usize, level: u32) -> Bytes {
        self.reigns[site].extend(self.reigns[source].clone());
        let mut bytes = Vec::new();
        let mut keep = |frame: Bytes| {
            bytes.extend(frame);
            true
        };
        self.view(source).frames(level, &mut keep).unwrap();
        bytes.into()
    }

    /// Lets clients, the operator and the network act once.
    pub fn advance(&mut self) -> Result<(), String> {
        self.now_ms += 1;
        let site = self.random.below(SITES as u64) as usize;
        if self.has_faults {
            match self.random.below(1000) {
                ..150 => self.write(site),
                150..175 => self.begin_switch(site),
                175..180 => self.compact(site),
                180..183 => self.restart(site),
                183..200 => self.stale[site] = self.view(site),
                200..203 if self.switches == Switches::AlsoForced => self.force(site),
                203..225 => self.repair(site),
                225..250 if self.switches == Switches::Planned => self.change_tokens(site),
                _ => {}
            }
        }
        self.deliver();
        let is_alone = self.switches == Switches::AlsoForced || self.writers().len() <= 1;
        self.require(is_alone, "two sites take writes");
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Mostly the newest call is served, so that some are very late.
    fn deliver(&mut self) {
        let Some(last) = self.under_way.len().checked_sub(1) else {
            return;
        };
        let at = match self.has_faults {
            false => 0,
            true if self.random.one_in(3) => return,
            true if self.random.one_in(4) => self.random.below(last as u64 + 1) as usize,
            true if self.random.one_in(8) => return self.hold_back(),
            true => last,
        };
        let effect = self.under_way.remove(at);
        if !self.has_faults || !self.random.one_in(100) {
            effect(self);
        }
    }

    /// Delays the newest effect for long.
    fn hold_back(&mut self) {
        let effect = self.under_way.pop().unwrap();
        let due_ms = self.now_ms + self.random.below(400);
        self.under_way.insert(0, delayed(effect, due_ms));
    }

    fn write(&mut self, site: usize) {
        if let (Bug::SealExpires, Role::Sealed { successor }) = (self.bug, self.site(site).role)
            && self.now_ms > self.site(site).complete_ms + 20
        {
            let reign = self.site(site).lineage.head();
            self.order(site, Order::Unseal(kvorum_mvcc::site::Seal { reign, successor }));
        }
        // The site is part of the key, so that rivals never reach the same state.
        let key = Bytes::from(format!("{site}/{}", self.random.below(4)));
        let lease = self.random.below(3) as i64;
        let command = match self.random.below(20) {
            0 => Command::LeaseGrant { id: lease, ttl_s: 60 },
            1 => Command::LeaseRevoke {
                id: lease,
                expiry: None,
            },
            2 | 3 => Command::DeleteRange(DeleteRangeRequest {
                range: KeyRange::point(key),
                prev_kv: false,
            }),
            kind => Command::Put(PutRequest {
                key,
                // Some values are large enough for checkpoints.
                value: vec![
                    0;
                    if kind == 4 && self.random.one_in(8) {
                        600_000
                    } else {
                        1
                    }
                ]
                .into(),
                lease,
                ..PutRequest::default()
            }),
        };
        let (mut writes, revision) = (self.writes(site), self.view(site).revision());
        let key = IdempotencyKey {
            name: u128::from(self.now_ms).to_le_bytes(),
            request: 0,
            keys_max: u32::MAX,
            keeps_refusal: true,
        };
        let entry = LogEntry {
            once: self.now_ms.is_multiple_of(4).then_some(Once::Key(key)),
            ..LogEntry::new(Origin::default(), command)
        };
        if self.apply_as_root(site, entry.clone()).result.is_ok() && self.view(site).revision() > revision {
            let write = Acknowledged {
                unix_ms: self.now_ms,
                reign: self.site(site).lineage.head(),
                revision: revision + 1,
            };
            self.acknowledged.push(write);
            self.keyed.extend(entry.once.is_some().then_some((write, entry)));
            Rc::make_mut(&mut writes).insert(write);
            self.states.insert(self.fingerprint(site), writes);
        }
    }

    fn begin_switch(&mut self, site: usize) {
        let begin = Step::Begin(self.following(site).attempts + 1);
        self.under_way
            .push(Box::new(move |world| _ = world.step(site, &begin, 0)));
    }

    fn compact(&mut self, site: usize) {
        self.commit(site, Command::Compact(self.view(site).revision()));
        while self.machines[site].remove_now().unwrap() {}
        // Some standbys come in time for the backlog, and the others need a snapshot.
        if !self.now_ms.is_multiple_of(3) {
            for now_ms in [0, 60_000] {
                self.machines[site].maintenance(now_ms).unwrap();
            }
        }
    }

    fn restart(&mut self, site: usize) {
        let (before, store) = (self.following(site), self.machines[site].store());
        store.flush().unwrap();
        self.machines[site] = StateMachine::open(store.crash(), Options::default()).unwrap();
        self.require(self.following(site) == before, "a restart has changed a site");
    }

    fn force(&mut self, site: usize) {
        let (before, writes) = (self.site(site), self.writes(site));
        let order = Order::Force {
            attempt: self.following(site).attempts + 1,
            unix_ms: self.now_ms,
            is_detached: false,
        };
        if !self.order(site, order) {
            return;
        }
        self.tally.forced += 1;
        let names_moment = before.replaced_by == 0 && !matches!(before.role, Role::Fenced { .. });
        let is_named = |write: &&Acknowledged| {
            names_moment && write.reign == before.lineage.head() && write.unix_ms < before.complete_ms
        };
        let has_all = self
            .acknowledged
            .iter()
            .filter(is_named)
            .all(|write| writes.contains(write));
        self.require(has_all, "a forced switch has lost a write from before its moment");
        let mut of_source = self
            .acknowledged
            .iter()
            .filter(|write| write.reign == before.lineage.head());
        let revision = self.view(site).revision();
        let has_grown = of_source.all(|write| write.revision < revision);
        self.require(
            has_grown,
            "a forced site gives out a revision of its source again",
        );
        self.states.insert(self.fingerprint(site), writes);
        self.check_keys_of_lost_writes(site);
    }

    /// Does what `doctor` advises.
    fn repair(&mut self, site: usize) {
        let other = self.random.below(SITES as u64) as usize;
        let card = self.view(other).card();
        if other == site || card.role != Role::Writer || card.revision <= self.view(site).revision() {
            return;
        }
        match self.site(site).role {
            Role::Fenced { .. } => self.tally.rejoined += u32::from(self.order(site, Order::Rejoin(card))),
            Role::Writer => {
                let unix_ms = self.now_ms;
                self.order(site, Order::Yield { rival: card, unix_ms });
            }
            _ => {}
        }
    }

    /// Checks the state after a time without faults, writes and operator.
    pub fn check_rest(&self) -> Result<Tally, String> {
        let writers = self.writers();
        let lineage = |site: usize| self.site(site).lineage;
        for (one, other) in writers
            .iter()
            .flat_map(|one| writers.iter().map(move |other| (*one, *other)))
        {
            if matches!(lineage(one).kinship(&lineage(other)), Kinship::Later { .. }) {
                let sites: Vec<Site> = (0..SITES).map(|site| self.site(site)).collect();
                return Err(format!("a replaced site still takes writes: {sites:x?}"));
            }
        }
        if self.switches == Switches::Planned {
            let &[writer] = &writers[..] else {
                return Err("no site takes writes".to_owned());
            };
            let state = |site| (self.fingerprint(site), self.view(site).ttls().unwrap());
            let is_equal =
                |site| self.following(site).phase != Phase::Stopped && state(site) == state(writer);
            if !(0..SITES).all(is_equal) {
                return Err("a standby has not caught up".to_owned());
            }
        }
        Ok(self.tally)
    }
}

/// An effect that stays under way until a time.
fn delayed(effect: Effect, due_ms: u64) -> Effect {
    Box::new(move |world| match world.has_faults && world.now_ms < due_ms {
        true => world.under_way.insert(0, delayed(effect, due_ms)),
        false => effect(world),
    })
}
