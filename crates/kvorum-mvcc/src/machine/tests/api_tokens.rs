//! API tokens against a model, through restarts, snapshots, copies and failovers, and with members that lag.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::{ApiToken, AuthCommand, Error, Reply, Secret, Setting, TokenHash, limits};
use kvorum_store::Batch;
use kvorum_testkit::Random;

use super::auth::by;
use super::site::{cluster, commit, copy_of, install, order, part, snapshot_for, state};
use super::*;
use crate::follow::Step;
use crate::site::{Feed, Order, Page};
use crate::snapshot::SnapshotSink;
use crate::{API_TOKENS, Store};

type Machine = StateMachine<MemStore>;

/// A fault that the test must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A restart loses the revision of the last revocation.
    RevocationNotStored,
    /// A standby with the source's auth revision gets no accounts, although it lacks the tokens.
    OnlyRevisionsCompared,
}

fn token(number: u16, user: &str, name: &str) -> ApiToken {
    let mut hash = [0; 32];
    hash[..2].copy_from_slice(&number.to_le_bytes());
    ApiToken {
        hash: TokenHash(hash),
        user: user.to_owned(),
        name: name.to_owned(),
        created_ms: 1,
        // Long ago: the state machine must not care.
        expires_ms: 2,
    }
}

fn auth_revision(machine: &Machine) -> u64 {
    machine.reader().view().auth().revision()
}

fn run_as(machine: &mut Machine, caller: (&str, u64), command: Command) -> Result<Reply, Error> {
    let entry = by(machine.applied().1 + 1, Some(caller), command);
    machine.apply(&[entry]).unwrap().replies.remove(0).result
}

fn administer(machine: &mut Machine, command: AuthCommand) -> Result<Reply, Error> {
    run_as(machine, ("root", auth_revision(machine)), Command::Auth(command))
}

/// Administrators are the hard case: their other commands pass at any auth revision.
fn add_administrator(machine: &mut Machine, name: &str) {
    let add = AuthCommand::UserAdd {
        name: name.to_owned(),
        password: Secret("hash".into()),
        no_password: false,
    };
    administer(machine, add).unwrap();
    let (name, role) = (name.to_owned(), "root".to_owned());
    administer(machine, AuthCommand::UserGrantRole { name, role }).unwrap();
}

fn guarded() -> Machine {
    let mut machine = cluster(1, API_TOKENS);
    for user in ["root", "ann", "bob"] {
        add_administrator(&mut machine, user);
    }
    administer(&mut machine, AuthCommand::Enable).unwrap();
    machine
}

fn tokens_of(machine: &Machine) -> BTreeSet<TokenHash> {
    let auth = machine.reader().view().auth();
    auth.api_tokens().map(|token| token.hash).collect()
}

fn new_standby(primary: &mut Machine, uuid: u128, level: u32) -> Machine {
    let mut standby = cluster(uuid, level);
    order(&mut standby, Order::Attach);
    order(primary, Order::Enrol(standby.reader().view().card()));
    install(&mut standby, snapshot_for(primary, level));
    assert_eq!(auth_revision(&standby), auth_revision(primary));
    standby
}

struct World {
    random: Random,
    bug: Option<Bug>,
    primary: Machine,
    standby: Machine,
    /// The model: the tokens by user and name.
    tokens: BTreeMap<(String, String), ApiToken>,
    /// The tokens that a member has accepted, with its auth revision then. Its entry may arrive at any later time.
    accepted: Vec<(ApiToken, u64)>,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut primary = guarded();
        World {
            random: Random::new(seed),
            bug,
            standby: new_standby(&mut primary, 2, API_TOKENS - 1),
            primary,
            tokens: BTreeMap::new(),
            accepted: Vec::new(),
        }
    }

    fn expected(&self) -> BTreeSet<TokenHash> {
        self.tokens.values().map(|token| token.hash).collect()
    }

    fn step(&mut self, number: u16) -> Result<(), &'static str> {
        let user = self.random.pick(&["ann", "bob"]).to_string();
        let name = self.random.pick(&["ci", "web"]).to_string();
        match self.random.below(12) {
            0..=2 => self.create(token(number, &user, &name)),
            3 => {
                let expected = self.tokens.remove(&(user.clone(), name.clone()));
                let revoked = administer(&mut self.primary, AuthCommand::TokenRevoke { user, name });
                assert_eq!(revoked.err(), expected.is_none().then_some(Error::TokenNotFound));
            }
            4 => {
                self.tokens.retain(|(owner, _), _| *owner != user);
                administer(&mut self.primary, AuthCommand::UserDelete { name: user.clone() }).unwrap();
                add_administrator(&mut self.primary, &user);
            }
            5 => self.change_no_token(user),
            6 => self.restart(),
            7 => self.install_snapshot(),
            8 => self.copy()?,
            9 => self.upgrade_or_fail_over(number)?,
            _ => self.write_late(number)?,
        }
        let is_right = tokens_of(&self.primary) == self.expected();
        is_right.then_some(()).ok_or("the primary has other tokens")
    }

    fn create(&mut self, token: ApiToken) {
        let key = (token.user.clone(), token.name.clone());
        let created = administer(&mut self.primary, AuthCommand::TokenCreate(token.clone()));
        assert_eq!(
            created.err(),
            self.tokens.contains_key(&key).then_some(Error::TokenExists)
        );
        let token = self.tokens.entry(key).or_insert(token).clone();
        self.accepted.push((token, auth_revision(&self.primary)));
    }

    fn change_no_token(&mut self, name: String) {
        let password = Secret("another".into());
        for command in [
            AuthCommand::UserChangePassword { name, password },
            AuthCommand::Disable,
            AuthCommand::Enable,
        ] {
            administer(&mut self.primary, command).unwrap();
        }
    }

    fn restart(&mut self) {
        if self.bug == Some(Bug::RevocationNotStored) {
            let (writes, mark) = (vec![("av".into(), None)], self.primary.applied().1);
            self.primary.store().write(Batch { writes, mark }).unwrap();
        }
        self.primary = copy_of(&self.primary);
        self.standby = copy_of(&self.standby);
    }

    fn install_snapshot(&mut self) {
        let (mut frames, mut sink) = (
            self.primary.snapshot(),
            SnapshotSink::new(MemStore::lazy()).unwrap(),
        );
        while let Some(frame) = frames.next_frame().unwrap() {
            sink.push(frame).unwrap();
        }
        self.primary = sink.finish(Options::default()).unwrap();
    }

    fn copy(&mut self) -> Result<(), &'static str> {
        let level = self.standby.cluster().feature_level;
        let wish = self.standby.reader().view().wish(false).unwrap();
        let page = self.primary.reader().view().answer(&wish, level).unwrap();
        let is_skipped = self.bug == Some(Bug::OnlyRevisionsCompared)
            && auth_revision(&self.standby) == auth_revision(&self.primary);
        if let Some(accounts) = Page::decode(&page.encode())
            .unwrap()
            .accounts
            .filter(|_| !is_skipped)
        {
            let step = part(Step::Accounts(accounts), state(&self.standby).sequence);
            commit(&mut self.standby, step);
        }

        let expected = if level < API_TOKENS {
            BTreeSet::new()
        } else {
            self.expected()
        };
        if tokens_of(&self.standby) != expected {
            return Err("the standby has other tokens");
        }
        let wish = self.standby.reader().view().wish(false).unwrap();
        assert_eq!(
            self.primary
                .reader()
                .view()
                .answer(&wish, level)
                .unwrap()
                .accounts,
            None
        );
        Ok(())
    }

    fn upgrade_or_fail_over(&mut self, number: u16) -> Result<(), &'static str> {
        self.copy()?;
        if self.standby.cluster().feature_level < API_TOKENS {
            commit(
                &mut self.standby,
                Command::ClusterSetting(Setting::FeatureLevel(API_TOKENS)),
            );
            return self.copy();
        }
        let force = Order::Force {
            attempt: 1,
            unix_ms: 2000,
            is_detached: false,
        };
        order(&mut self.standby, force);
        let level = API_TOKENS - self.random.below(2) as u32;
        let next = new_standby(&mut self.standby, 3 + u128::from(number), level);
        self.primary = std::mem::replace(&mut self.standby, next);
        // No entry of the old primary reaches this log.
        self.accepted.clear();
        Ok(())
    }

    fn write_late(&mut self, number: u16) -> Result<(), &'static str> {
        if self.accepted.is_empty() {
            return Ok(());
        }
        let (token, checked_at) = self.random.pick(&self.accepted).clone();
        let commands = [
            put("key", "value"),
            Command::Register,
            Command::LeaseGrant {
                id: 1 + i64::from(number),
                ttl_s: 60,
            },
            Command::Auth(AuthCommand::RoleAdd {
                name: number.to_string(),
            }),
        ];
        let command = self.random.pick(&commands).clone();
        let is_current = checked_at == auth_revision(&self.primary);
        match run_as(&mut self.primary, (&token.user, checked_at), command) {
            Ok(_) if !self.expected().contains(&token.hash) => Err("a revoked token has written"),
            Err(_) if is_current => Err("a valid token was refused"),
            _ => Ok(()),
        }
    }
}

/// The first violation, and its seed.
fn search(seeds: u64, bug: Option<Bug>) -> Option<(&'static str, u64)> {
    (0..seeds).find_map(|seed| {
        let mut world = World::new(seed, bug);
        let violation = (0..60).try_for_each(|number| world.step(number)).err()?;
        Some((violation, seed))
    })
}

#[test]
fn a_token_works_exactly_until_it_is_revoked_or_its_user_deleted() {
    assert_eq!(search(kvorum_testkit::scaled(40), None), None);
}

#[test]
fn planted_bugs_are_found() {
    for (bug, violation) in [
        (Bug::RevocationNotStored, "a revoked token has written"),
        (Bug::OnlyRevisionsCompared, "the standby has other tokens"),
    ] {
        assert_eq!(
            search(200, Some(bug)).map(|(found, _)| found),
            Some(violation),
            "{bug:?}"
        );
    }
}

#[test]
fn a_token_needs_authentication_a_user_and_room() {
    let mut machine = guarded();
    let create = |machine: &mut Machine, number: u16, user| {
        let token = token(number, user, &number.to_string());
        administer(machine, AuthCommand::TokenCreate(token)).err()
    };
    assert_eq!(create(&mut machine, 0, "nobody"), Some(Error::UserNotFound));

    let mut accounts = machine.reader().view().auth().accounts();
    let numbers = 1..limits::API_TOKENS_MAX as u16;
    accounts.api_tokens = numbers
        .map(|number| token(number, "ann", &number.to_string()))
        .collect();
    machine.replace_accounts(&accounts).unwrap();
    assert_eq!(create(&mut machine, 0, "ann"), None);
    assert_eq!(create(&mut machine, u16::MAX, "bob"), Some(Error::TooManyTokens));

    administer(&mut machine, AuthCommand::Disable).unwrap();
    assert_eq!(create(&mut machine, u16::MAX, "bob"), Some(Error::AuthNotEnabled));
}
