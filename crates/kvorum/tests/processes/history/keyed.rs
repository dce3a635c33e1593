//! Writes with an `Idempotency-Key`. Their responses are lost, and their retries overtake each other, but each is one call of the history.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use kvorum_testkit::check::timeline::{Call, Found, Step};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::wire::{Route, Wire};
use super::{DEADLINE, MEMBERS, RETRY_PAUSE, Worker};
use crate::cluster::{PATIENCE, turn};
use crate::program::eventually;
use crate::sites::{done, scratch, standby, writer};

/// A client waits only so long, so that it retries while a paused member still holds its first attempt.
const ATTEMPT_TIME: Duration = Duration::from_millis(300);

/// A put without a condition, so nothing but its idempotency key keeps it from taking effect twice.
struct KeyedPut {
    line: String,
    headers: String,
    body: String,
}

impl KeyedPut {
    /// `value` is unique.
    fn new(random: &mut Rng, key: &str, value: &str) -> KeyedPut {
        let txn = json!({ "then": [{ "put": { "key": key, "value": value } }] });
        let (line, body) = match random.u8(..3) {
            0 => (format!("PUT /v1/keys/{key}"), value.to_owned()),
            1 => (format!("PUT /v1/keys/{key}?ttl=1h"), value.to_owned()),
            _ => ("POST /v1/txn".to_owned(), txn.to_string()),
        };
        KeyedPut {
            line,
            headers: format!("idempotency-key: {value}\r\n"),
            body,
        }
    }

    /// Returns the revision, if the response arrives in time.
    async fn attempt(&self, wire: &Wire, member: usize, patience: Duration) -> Option<u64> {
        let route = Route {
            member,
            gateway: false,
            deadline: DEADLINE,
        };
        let sent = wire.v1(route, &self.line, &self.headers, &self.body);
        let answer = timeout(patience, sent).await.ok()?.ok()?;
        if answer.status != 200 {
            assert_eq!(
                answer.header("kvorum-outcome"),
                Some("unknown"),
                "{}",
                answer.body
            );
            return None;
        }
        answer.json()["revision"].as_u64()
    }

    /// Leaves a first attempt, and then sends two at a time until one is answered.
    async fn send(&self, wire: &Wire, random: &mut Rng) -> u64 {
        let left_after = Duration::from_micros(random.u64(..5000));
        let mut revisions = Vec::from_iter(self.attempt(wire, random.usize(..MEMBERS), left_after).await);
        loop {
            let members = [random.usize(..MEMBERS), random.usize(..MEMBERS)];
            let attempts = members.map(|member| self.attempt(wire, member, ATTEMPT_TIME));
            revisions.extend(join_all(attempts).await.into_iter().flatten());
            if let [first, others @ ..] = &revisions[..] {
                assert!(
                    others.iter().all(|other| other == first),
                    "{}: {revisions:?}",
                    self.line
                );
                return *first;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Worker {
    pub async fn write_with_key(&mut self) -> Option<()> {
        let book = &self.wire.book;
        let (key, value) = (format!("o/{:02}", self.random.u8(..4)), book.unique());
        let put = KeyedPut::new(&mut self.random, &key, &value);
        let call = Call::of(Step::Put {
            key: key.into(),
            value: value.into(),
            prev_kv: false,
        });
        let number = book.invoke(put.line.clone(), call);
        let revision = put.send(&self.wire, &mut self.random).await;
        book.answer(number, revision, true, vec![Found::new(Vec::new(), 0, false)]);
        Some(())
    }
}

#[tokio::test]
async fn no_keyed_write_takes_effect_twice_across_switchovers() {
    let (_turn, dir) = (turn().await, scratch());
    let home = writer(dir.path(), &[]).await;
    let away = standby("b", dir.path(), &home).await;
    let wire = Wire::to(&[&home.client, &away.client, &away.client]);
    let (written, is_over) = (RefCell::new(Vec::new()), Cell::new(false));

    let client = async |seed| {
        let mut random = Rng::with_seed(seed);
        while !is_over.get() {
            let value = wire.book.unique();
            let put = KeyedPut::new(&mut random, &value, &value);
            let revision = put.send(&wire, &mut random).await;
            written.borrow_mut().push((put, revision));
            sleep(RETRY_PAUSE).await;
        }
    };
    let operator = async {
        for site in [Some(&away), Some(&home), Some(&away), None] {
            let goal = written.borrow().len() + 10;
            eventually("clients write", PATIENCE, async || {
                (written.borrow().len() >= goal).then_some(())
            })
            .await;
            if let Some(site) = site {
                done(site, "promote").await;
            }
        }
        is_over.set(true);
    };
    let clients = join_all((0..3).map(&client));
    timeout(4 * PATIENCE, join(clients, operator)).await.unwrap();

    // The last primary knows the keys of all reigns. The store began with two revisions, and has got one for each write.
    let written = written.take();
    for (put, revision) in &written {
        assert_eq!(
            put.attempt(&wire, 1, DEADLINE).await,
            Some(*revision),
            "{}",
            put.line
        );
    }
    assert_eq!(away.status().await.unwrap().revision, 2 + written.len() as i64);
}
