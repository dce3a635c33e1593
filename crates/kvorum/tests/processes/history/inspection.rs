//! Clients of `kvorum.v1.Inspect`. Each answer is recorded as a read at its revision, and what it says of the past is compared
//! with the list of all changes at the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_client::proto::etcd;
use kvorum_client::proto::v1;
use kvorum_client::proto::v1::undo_step::Verdict;
use kvorum_testkit::check::timeline::{Found, Read};
use kvorum_testkit::check::{Event, KeyRange};
use prost::Message;

use super::keys::reading;
use super::methods::{self, Method};
use super::{Worker, steps};

const FOLDER: Bytes = Bytes::from_static(b"d/");
/// How far back the questions reach.
const REVISIONS_BACK: i64 = 20;

/// A revision, a key, and its value unless it was deleted.
type Change = (i64, Bytes, Option<Bytes>);

fn change(event: &Event) -> Change {
    let value = match event {
        Event::Put(kv) => Some(kv.value.clone()),
        Event::Delete { .. } => None,
    };
    (event.revision() as i64, event.key().clone(), value)
}

fn answered(version: v1::Version) -> Change {
    (
        version.revision,
        version.key,
        (!version.deleted).then_some(version.value),
    )
}

/// The keys of the folder whose values differ between two revisions, with both values.
fn differences(changes: &[Change], from: i64, to: i64) -> Vec<(Bytes, [Option<Bytes>; 2])> {
    let mut keys = BTreeMap::<Bytes, [Option<Bytes>; 2]>::new();
    for (revision, key, value) in changes
        .iter()
        .filter(|change| change.0 <= to && change.1.starts_with(&FOLDER))
    {
        let values = keys.entry(key.clone()).or_default();
        values[usize::from(*revision > from)..].fill(value.clone());
    }
    keys.into_iter()
        .filter(|(_, [before, after])| before != after)
        .collect()
}

fn both(difference: v1::Difference) -> (Bytes, [Option<Bytes>; 2]) {
    let value = |version: Option<v1::Version>| answered(version?).2;
    (
        difference.key,
        [value(difference.before), value(difference.after)],
    )
}

impl Worker {
    /// Calls a method, and records the revision and the number of the folder's keys that `read` finds in its answer.
    async fn counted<Q, A>(&self, method: Method, request: Q, read: fn(&A) -> (i64, Option<u64>)) -> Option<A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (route, invoked) = (self.gateway_once(method), self.book().tick());
        let answer = self.wire.call(route, method, request).await.ok()?;
        let (revision, count) = read(&answer);
        let mut asked = Read::new(count.map_or(KeyRange::single("d/none"), |_| steps::prefix("d/")));
        asked.count_only = true;
        let number = self
            .book()
            .invoke_at(invoked, route.label(method), reading(asked, false));
        let found = Found::new(Vec::new(), count.unwrap_or(0), false);
        self.book().answer(number, revision as u64, true, vec![found]);
        Some(answer)
    }

    /// At the end, `expected` of all changes must equal `found`.
    fn claim<T: PartialEq + std::fmt::Debug + 'static>(
        &self,
        method: Method,
        found: T,
        expected: impl Fn(&[Change]) -> T + 'static,
    ) {
        self.book().claims.borrow_mut().push(Box::new(move |events| {
            let expected = expected(&events.iter().map(change).collect::<Vec<_>>());
            (found != expected).then(|| format!("{} answered {found:?}, not {expected:?}", method.0))
        }));
    }

    pub async fn inspect(&mut self) -> Option<()> {
        self.count_keys().await?;
        self.read_past().await?;
        self.undo().await
    }

    async fn count_keys(&self) -> Option<()> {
        let list = v1::ListRequest {
            prefix: FOLDER,
            ..Default::default()
        };
        self.counted(methods::LIST, list, |it: &v1::ListResponse| {
            (it.revision, Some(it.keys))
        })
        .await?;
        let usage = v1::UsageRequest {
            prefix: FOLDER,
            ..Default::default()
        };
        let keys = |it: &v1::UsageResponse| (it.revision, it.total.as_ref().map(|total| total.keys));
        self.counted(methods::USAGE, usage, keys).await?;
        let search = v1::SearchRequest {
            prefix: FOLDER,
            text: "v".into(),
            ..Default::default()
        };
        let matches = |it: &v1::SearchResponse| (it.revision, Some(it.matches.len() as u64));
        self.counted(methods::SEARCH, search, matches).await.map(drop)
    }

    async fn read_past(&self) -> Option<()> {
        let now = |it: &v1::MomentResponse| (it.revision, None);
        let newest = self
            .counted(methods::MOMENT, v1::MomentRequest::default(), now)
            .await?
            .revision;
        let (from, value_bytes_max) = ((newest - REVISIONS_BACK).max(1), 100);

        let request = v1::ChangesRequest {
            prefix: FOLDER,
            after: from,
            value_bytes_max,
            ..Default::default()
        };
        let answer = self
            .counted(methods::CHANGES, request, |it: &v1::ChangesResponse| {
                (it.revision, None)
            })
            .await?;
        let found: Vec<Change> = answer.changes.into_iter().map(answered).collect();
        let (revision, key, _) = found.last()?.clone();
        self.claim(methods::CHANGES, found.clone(), move |all| {
            let is_asked =
                |it: &&Change| (from + 1..=answer.revision).contains(&it.0) && it.1.starts_with(&FOLDER);
            all.iter().filter(is_asked).cloned().collect()
        });

        let request = v1::VersionsRequest {
            key: key.clone(),
            revision,
            limit: 3,
            value_bytes_max,
        };
        let route = self.gateway_once(methods::VERSIONS);
        let answer: v1::VersionsResponse = self.wire.call(route, methods::VERSIONS, request).await.ok()?;
        let found: Vec<Change> = answer.versions.into_iter().map(answered).collect();
        // Older versions may be compacted.
        let count = found.len();
        self.claim(methods::VERSIONS, found, move |all| {
            let of_key = all.iter().rev().filter(|it| it.0 <= revision && it.1 == key);
            of_key.take(count).cloned().collect()
        });

        let request = v1::DiffRequest {
            prefix: FOLDER,
            from,
            value_bytes_max,
            ..Default::default()
        };
        let answer = self
            .counted(methods::DIFF, request, |it: &v1::DiffResponse| {
                (it.revision, None)
            })
            .await?;
        let found = answer.differences.into_iter().map(both).collect();
        self.claim(methods::DIFF, found, move |all| {
            differences(all, from, answer.revision)
        });

        let request = v1::UndoRequest {
            prefix: FOLDER,
            to: from,
            value_bytes_max,
            ..Default::default()
        };
        let plan = self
            .counted(methods::PLAN_UNDO, request, |it: &v1::UndoResponse| {
                (it.revision, None)
            })
            .await?;
        let found = plan
            .steps
            .into_iter()
            .flat_map(|step| step.difference)
            .map(both)
            .collect();
        self.claim(methods::PLAN_UNDO, found, move |all| {
            differences(all, from, plan.revision)
        });
        Some(())
    }

    /// Undoes a put to a new key while another put to that key is under way. The undo must not overwrite that one.
    async fn undo(&self) -> Option<()> {
        let key = Bytes::from(format!("u/{}", self.book().unique()));
        let put = async |value: &'static str| {
            let request = etcd::PutRequest {
                key: key.clone(),
                value: value.into(),
                ..Default::default()
            };
            let answer: etcd::PutResponse = self.wire.call(self.grpc(), methods::PUT, request).await.ok()?;
            Some(answer.header?.revision)
        };
        let (to, until) = (put("good").await?, put("mistake").await?);
        let request = v1::UndoRequest {
            prefix: key.clone(),
            is_key: true,
            to,
            until,
            ..Default::default()
        };
        let undo = self
            .wire
            .call(self.gateway_once(methods::UNDO), methods::UNDO, request);
        let (undone, later) = tokio::join!(undo, put("later"));
        let undone: v1::UndoResponse = undone.ok()?;
        self.book().note_revision(later? as u64);
        let mut found = vec!["good", "mistake", "good", "later"];
        if undone.steps[0].verdict() != Verdict::Revert {
            found.remove(2);
        }
        self.claim(
            methods::UNDO,
            found.into_iter().map(Bytes::from).collect::<Vec<_>>(),
            move |all| {
                all.iter()
                    .filter(|it| it.1 == key)
                    .flat_map(|it| it.2.clone())
                    .collect()
            },
        );
        Some(())
    }
}
