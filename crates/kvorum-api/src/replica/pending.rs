//! The table of callers that wait for the replica, and the delivery of the replica's answers to them.
//!
//! The table has one shard per worker thread, so callers on different workers share nothing. The replica's threads put
//! batches of answers into the shards' inboxes and notify each shard once. Each shard has a dispatcher task that
//! delivers answers and enforces deadlines. The dispatcher runs on the callers' thread, so waking a caller needs no
//! system call.
//!
//! Invariants: every registered wait ends with exactly one answer, unless the caller drops it. An answer without a
//! waiting caller is dropped. After [`Pending::close`], no caller waits.

use std::cell::Cell;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use kvorum_mvcc::{Applied, Unread};
use kvorum_replica::{AdminError, AdminReply, LeaseAnswer, ReadFailure};
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use crate::activity::trace;
use crate::errors::{Cause, RequestError};
use crate::replica::cancellation::{Cancellation, Cancellations};

/// A wait ends this long after its deadline, so that one check serves all deadlines in that time.
const DEADLINE_SLACK: Duration = Duration::from_millis(10);

thread_local! {
    /// Index of the shard of [`Pending`] that requests on this thread use.
    static WORKER: Cell<usize> = const { Cell::new(0) };
}

/// Selects the shard of [`Pending`] in which requests on this thread wait for their answers.
pub fn set_worker(shard: usize) {
    WORKER.set(shard);
}

/// The answer for a waiting caller.
#[derive(Debug)]
pub(crate) enum Answer {
    Write(Result<Applied, RequestError>),
    /// The write is applied, and its caller reads the answer.
    Unread(Box<Unread>),
    Read(Result<(), RequestError>),
    Lease(Result<LeaseAnswer, RequestError>),
    Admin(Result<AdminReply, AdminError>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Write,
    Read,
    Lease,
    Admin,
}

impl Kind {
    fn timed_out(self) -> Answer {
        match self {
            Kind::Write => Answer::Write(Err(Cause::TimedOut.in_doubt())),
            Kind::Read => Answer::Read(Err(Cause::TimedOut.of_read())),
            Kind::Lease => Answer::Lease(Err(Cause::TimedOut.of_read())),
            Kind::Admin => Answer::Admin(Err(AdminError::TimedOut)),
        }
    }

    fn stopped(self) -> Answer {
        match self {
            Kind::Write => Answer::Write(Err(Cause::Stopped.in_doubt())),
            Kind::Read => Answer::Read(Err(Cause::Stopped.of_read())),
            Kind::Lease => Answer::Lease(Err(Cause::Stopped.of_read())),
            Kind::Admin => Answer::Admin(Err(AdminError::Unknown)),
        }
    }
}

#[derive(Debug)]
struct Slot {
    kind: Kind,
    deadline: Instant,
    waker: Option<Waker>,
    answer: Option<Answer>,
}

#[derive(Debug, Default)]
struct Waiters {
    slots: FxHashMap<u64, Slot>,
    /// Number of waiting callers per [`Kind`].
    counts: [usize; 4],
    next: u64,
    closed: bool,
    /// When the dispatcher next checks the deadlines. A caller that needs an earlier check moves it, and wakes the dispatcher.
    check_at: Option<Instant>,
}

impl Waiters {
    fn remove(&mut self, id: u64) {
        if let Some(slot) = self.slots.remove(&id) {
            self.counts[slot.kind as usize] -= 1;
        }
    }

    /// The cancellation of request `id`, if that is a write without an answer.
    fn cancellation(&self, id: u64) -> Option<Cancellation> {
        let slot = self.slots.get(&id)?;
        let is_open_write = matches!(slot.kind, Kind::Write) && slot.answer.is_none();
        is_open_write.then_some(Cancellation {
            seq: id,
            deadline: slot.deadline,
        })
    }
}

#[derive(Debug, Default)]
struct Shard {
    waiters: Mutex<Waiters>,
    inbox: Mutex<Vec<(u64, Answer)>>,
    bell: Notify,
}

/// The callers that wait for answers of the replica.
#[derive(Debug)]
pub struct Pending {
    shards: Box<[Shard]>,
    /// Maximum number of waiting callers per kind and shard. Separate limits keep writes from crowding out reads when
    /// the disk stalls.
    waits_max: usize,
    cancellations: Cancellations,
}

impl Pending {
    /// Creates a table with one shard per worker thread. `waits_max` limits the waiting callers per kind of request,
    /// and is divided among the shards.
    pub fn new(shards: usize, waits_max: usize) -> Self {
        assert!(shards > 0, "at least one shard is needed");
        let waits_max = waits_max.div_ceil(shards);
        Pending {
            shards: (0..shards).map(|_| Shard::default()).collect(),
            waits_max,
            cancellations: Cancellations::default(),
        }
    }

    /// The writes whose callers have stopped waiting.
    pub fn cancellations(&self) -> &Cancellations {
        &self.cancellations
    }

    /// The number of shards, each with its dispatcher.
    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    /// The number of waiting callers.
    pub fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.waiters().slots.len()).sum()
    }

    /// The limit of the waiting callers of one kind in one shard.
    pub(crate) fn waits_max(&self) -> usize {
        self.waits_max
    }

    /// The count that is closest to [`Self::waits_max`].
    pub(crate) fn most_waits(&self) -> usize {
        let counts = self.shards.iter().flat_map(|shard| shard.waiters().counts);
        counts.max().unwrap_or(0)
    }

    /// Whether no caller waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Registers the calling task for an answer. The returned [`Wait`] has a nonzero ID that is unique in this process.
    ///
    /// # Errors
    /// `Overloaded` if too many callers of this kind already wait, and `Stopped` if [`Self::close`] has been called.
    pub(crate) fn register(&self, kind: Kind, deadline: Instant) -> Result<Wait<'_>, Cause> {
        let index = WORKER.get() % self.shards.len();
        let shard = &self.shards[index];
        let mut waiters = shard.waiters();
        if waiters.closed {
            return Err(Cause::Stopped);
        }
        let count = &mut waiters.counts[kind as usize];
        // The last eighth is for the connections that have not caused the overload.
        if *count >= self.waits_max - self.waits_max / 8 && (*count >= self.waits_max || trace::is_crowded())
        {
            return Err(Cause::Overloaded);
        }
        *count += 1;
        waiters.next += 1;
        let id = waiters.next * self.shards.len() as u64 + index as u64;
        waiters.slots.insert(
            id,
            Slot {
                kind,
                deadline,
                waker: None,
                answer: None,
            },
        );
        let check_at = deadline + DEADLINE_SLACK;
        if waiters.check_at.is_none_or(|planned| check_at < planned) {
            waiters.check_at = Some(check_at);
            shard.bell.notify_one();
        }
        drop(waiters);
        if matches!(kind, Kind::Write) {
            self.cancellations
                .tie_to_request(Cancellation { seq: id, deadline });
        }
        Ok(Wait {
            shard,
            cancellations: &self.cancellations,
            id,
            over: false,
        })
    }

    /// Delivers the results of writes to their callers, which are looked up by `origin.seq`. That number is not unique
    /// across members or restarts, so pass only writes that this process received.
    pub fn complete(&self, applied: impl IntoIterator<Item = Applied>) {
        self.deliver(
            applied
                .into_iter()
                .map(|applied| (applied.origin.seq, Answer::Write(Ok(applied)))),
        );
    }

    /// Like [`Self::complete`] for answers that their callers have to read.
    pub(crate) fn complete_unread(&self, unread: Vec<Unread>) {
        let answer = |unread: Unread| (unread.outline().origin.seq, Answer::Unread(Box::new(unread)));
        self.deliver(unread.into_iter().map(answer));
    }

    /// Answers writes with an error.
    pub fn fail_writes(&self, seqs: &[u64], why: RequestError) {
        self.deliver(seqs.iter().map(|&seq| (seq, Answer::Write(Err(why.clone())))));
    }

    /// Completes these read barriers, so that their callers can read the local state.
    pub fn reads_ready(&self, ids: &[u64]) {
        self.deliver(ids.iter().map(|&id| (id, Answer::Read(Ok(())))));
    }

    /// Answers reads with an error.
    pub fn fail_reads(&self, ids: &[u64], why: RequestError) {
        self.deliver(ids.iter().map(|&id| (id, Answer::Read(Err(why.clone())))));
    }

    /// Answers renewals and queries of leases.
    pub fn leases_done(&self, done: Vec<(u64, Result<LeaseAnswer, ReadFailure>)>) {
        self.deliver(
            done.into_iter()
                .map(|(id, answer)| (id, Answer::Lease(answer.map_err(RequestError::from)))),
        );
    }

    /// Answers an administrator's request.
    pub fn admin_done(&self, id: u64, result: Result<AdminReply, AdminError>) {
        self.deliver([(id, Answer::Admin(result))]);
    }

    /// Ends all waits and refuses new ones. Called when the replica has ended.
    pub fn close(&self) {
        for shard in &self.shards {
            let mut waiters = shard.waiters();
            waiters.closed = true;
            let open = waiters.slots.iter().filter(|(_, slot)| slot.answer.is_none());
            let answers: Vec<_> = open.map(|(id, slot)| (*id, slot.kind.stopped())).collect();
            drop(waiters);
            shard.inbox().extend(answers);
            shard.bell.notify_one();
        }
    }

    fn deliver(&self, answers: impl IntoIterator<Item = (u64, Answer)>) {
        // Lock all inboxes once for the whole batch, in a fixed order to avoid deadlocks. This is cheap: there is only
        // one inbox per worker thread, and the locks are held briefly.
        let mut inboxes: Vec<_> = self.shards.iter().map(|shard| (shard.inbox(), false)).collect();
        for (id, answer) in answers {
            let (inbox, used) = &mut inboxes[(id % self.shards.len() as u64) as usize];
            inbox.push((id, answer));
            *used = true;
        }
        for (shard, (inbox, used)) in self.shards.iter().zip(inboxes) {
            drop(inbox);
            if used {
                shard.bell.notify_one();
            }
        }
    }

    /// Delivers the answers of one shard, and never returns. Also assigns the current worker thread to that shard, so
    /// it must start before any request runs on the thread.
    pub async fn dispatch(&self, shard: usize) {
        set_worker(shard);
        let shard = &self.shards[shard];
        let (mut batch, mut wakers) = (Vec::new(), Vec::new());
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            let check_at = shard.waiters().check_at.map(tokio::time::Instant::from_std);
            if let Some(at) = check_at
                && at != timer.deadline()
            {
                timer.as_mut().reset(at);
            }
            tokio::select! {
                biased;
                () = shard.bell.notified() => {}
                () = &mut timer, if check_at.is_some() => {
                    let now = Instant::now();
                    self.cancellations.forget_expired(now);
                    shard.expire(now, &mut wakers);
                }
            }
            std::mem::swap(&mut *shard.inbox(), &mut batch);
            shard.hand_out(&mut batch, &mut wakers);
            wakers.drain(..).for_each(Waker::wake);
        }
    }
}

impl Shard {
    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().expect("no holder of the lock panics")
    }

    fn inbox(&self) -> MutexGuard<'_, Vec<(u64, Answer)>> {
        self.inbox.lock().expect("no holder of the lock panics")
    }

    fn hand_out(&self, batch: &mut Vec<(u64, Answer)>, wakers: &mut Vec<Waker>) {
        if batch.is_empty() {
            return;
        }
        let mut waiters = self.waiters();
        for (id, answer) in batch.drain(..) {
            // The first answer wins. For example, a late result must not replace a timeout that the caller has yet to
            // read.
            if let Some(slot) = waiters.slots.get_mut(&id).filter(|slot| slot.answer.is_none()) {
                slot.answer = Some(answer);
                wakers.extend(slot.waker.take());
            }
        }
    }

    /// Ends the waits whose deadline has passed, and plans the next check.
    fn expire(&self, now: Instant, wakers: &mut Vec<Waker>) {
        let mut waiters = self.waiters();
        for slot in waiters.slots.values_mut() {
            if slot.deadline <= now && slot.answer.is_none() {
                slot.answer = Some(slot.kind.timed_out());
                wakers.extend(slot.waker.take());
            }
        }
        let open = waiters.slots.values().filter(|slot| slot.answer.is_none());
        let earliest = open.map(|slot| slot.deadline).min();
        waiters.check_at = earliest.map(|deadline| deadline + DEADLINE_SLACK);
    }
}

/// A future that resolves to one caller's answer. Dropping it removes the caller from [`Pending`], and cancels its write.
#[derive(Debug)]
pub(crate) struct Wait<'a> {
    shard: &'a Shard,
    cancellations: &'a Cancellations,
    id: u64,
    over: bool,
}

impl Wait<'_> {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Ends the wait for a request that never reached the replica, and so needs no cancellation.
    pub(crate) fn discard(mut self) {
        self.shard.waiters().remove(self.id);
        self.over = true;
    }
}

impl Future for Wait<'_> {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let mut waiters = self.shard.waiters();
        let slot = waiters.slots.get_mut(&self.id).expect("polled after its end");
        if let Some(answer) = slot.answer.take() {
            waiters.remove(self.id);
            drop(waiters);
            self.over = true;
            return Poll::Ready(answer);
        }
        match &mut slot.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => slot.waker = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if !self.over {
            let mut waiters = self.shard.waiters();
            if let Some(write) = waiters.cancellation(self.id) {
                self.cancellations.push(write);
            }
            waiters.remove(self.id);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::mem::discriminant;
    use std::sync::Arc;

    use super::*;

    /// Runs `test` with a new table, while the dispatchers of the table run.
    fn with_table<F: Future>(
        shards: usize,
        waits_max: usize,
        test: impl FnOnce(Arc<Pending>) -> F,
    ) -> F::Output {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let table = Arc::new(Pending::new(shards, waits_max));
        runtime.block_on(async {
            for shard in 0..shards {
                let table = table.clone();
                tokio::spawn(async move { table.dispatch(shard).await });
            }
            test(table).await
        })
    }

    fn soon(millis: u64) -> Instant {
        Instant::now() + Duration::from_millis(millis)
    }

    fn has_failed(answer: &Answer, expected: RequestError) -> bool {
        matches!(answer, Answer::Read(Err(error)) | Answer::Write(Err(error))
            if discriminant(&error.cause) == discriminant(&expected.cause) && error.outcome == expected.outcome)
    }

    #[test]
    fn answers_find_their_callers_on_every_shard() {
        with_table(3, 100, async |table| {
            let waits: Vec<_> = (0..9)
                .map(|n| {
                    set_worker(n);
                    table.register(Kind::Read, soon(60_000)).unwrap()
                })
                .collect();
            let ids: Vec<u64> = waits.iter().map(Wait::id).collect();
            let distinct: std::collections::BTreeSet<_> = ids.iter().collect();
            assert_eq!((distinct.len(), table.len()), (9, 9));
            table.reads_ready(&ids[..8]);
            // An answer for an unknown wait, and a second answer, change nothing.
            table.reads_ready(&[7777]);
            table.fail_reads(&ids[8..], Cause::Overloaded.of_read());
            table.reads_ready(&ids[8..]);
            for (n, wait) in waits.into_iter().enumerate() {
                let answer = wait.await;
                match n {
                    ..8 => assert!(matches!(answer, Answer::Read(Ok(())))),
                    _ => assert!(has_failed(&answer, Cause::Overloaded.of_read())),
                }
            }
            assert!(table.is_empty());
        });
    }

    #[test]
    fn a_deadline_wakes_a_dispatcher_that_has_no_timer() {
        with_table(1, 100, async |table| {
            for _ in 0..2 {
                let started = Instant::now();
                let answer = table.register(Kind::Write, soon(30)).unwrap().await;
                assert!(has_failed(&answer, Cause::TimedOut.in_doubt()));
                assert!(started.elapsed() >= Duration::from_millis(30));
                assert_eq!(table.shards[0].waiters().check_at, None);
            }
        });
    }

    #[test]
    fn deadlines_are_kept_in_any_order_of_arrival() {
        with_table(1, 100, async |table| {
            let _patient = table.register(Kind::Read, soon(3_600_000)).unwrap();
            tokio::task::yield_now().await;
            for wait in [60, 20, 100].map(|millis| table.register(Kind::Read, soon(millis)).unwrap()) {
                let answer = tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
                assert!(has_failed(&answer, Cause::TimedOut.of_read()));
            }
        });
    }

    #[test]
    fn one_wait_more_than_allowed_is_refused_until_one_goes() {
        with_table(1, 2, async |table| {
            let first = table.register(Kind::Read, soon(60_000)).unwrap();
            let _second = table.register(Kind::Read, soon(60_000)).unwrap();
            assert!(matches!(
                table.register(Kind::Read, soon(60_000)),
                Err(Cause::Overloaded)
            ));
            drop(first);
            assert!(table.register(Kind::Read, soon(60_000)).is_ok());
        });
    }

    /// Reads and lease renewals must still be accepted when a stalled disk has filled the table with writes.
    #[test]
    fn writes_leave_room_for_everything_else() {
        with_table(1, 1, async |table| {
            let wait = |kind| table.register(kind, soon(60_000));
            let _write = wait(Kind::Write).unwrap();
            assert!(matches!(wait(Kind::Write), Err(Cause::Overloaded)));
            let others = [Kind::Read, Kind::Lease, Kind::Admin].map(wait);
            assert!(others.iter().all(Result::is_ok));
        });
    }

    fn canceled(table: &Pending) -> Vec<u64> {
        table
            .cancellations()
            .take()
            .iter()
            .map(|write| write.seq)
            .collect()
    }

    #[test]
    fn only_a_dropped_write_without_an_answer_is_canceled() {
        with_table(1, 100, async |table| {
            let wait = |kind| table.register(kind, soon(60_000)).unwrap();
            drop(wait(Kind::Read));
            wait(Kind::Write).discard();
            let answered = wait(Kind::Write);
            table.fail_writes(&[answered.id()], Cause::NoLeader.not_applied());
            answered.await;
            let dropped = wait(Kind::Write).id();
            assert_eq!(canceled(&table), [dropped]);
            assert!(table.is_empty());
        });
    }

    #[test]
    fn detached_writes_are_canceled_with_their_request_and_still_get_their_answers() {
        with_table(1, 100, async |table| {
            let (sender, mut seqs) = tokio::sync::mpsc::unbounded_channel();
            let shared = table.clone();
            let work = async move {
                for _ in 0..2 {
                    let wait = shared.register(Kind::Write, soon(60_000)).unwrap();
                    sender.send(wait.id()).unwrap();
                    wait.await;
                }
            };
            let first = tokio::select! {
                _ = table.cancellations().detach(work) => panic!("the write has no answer yet"),
                seq = seqs.recv() => seq.unwrap(),
            };
            assert_eq!(canceled(&table), [first]);
            table.fail_writes(&[first], Cause::NoLeader.not_applied());
            let second = seqs.recv().await.unwrap();
            assert_eq!(canceled(&table), [second]);
        });
    }

    #[test]
    fn after_the_close_nobody_waits() {
        with_table(2, 100, async |table| {
            let write = table.register(Kind::Write, soon(60_000)).unwrap();
            let admin = table.register(Kind::Admin, soon(60_000)).unwrap();
            table.close();
            assert!(has_failed(&write.await, Cause::Stopped.in_doubt()));
            assert!(matches!(admin.await, Answer::Admin(Err(AdminError::Unknown))));
            assert!(matches!(
                table.register(Kind::Read, soon(60_000)),
                Err(Cause::Stopped)
            ));
        });
    }

    #[test]
    fn use_of_the_limit_is_that_of_the_fullest_kind_and_shard() {
        let table = Pending::new(2, 8);
        let callers = [
            (0, Kind::Read),
            (1, Kind::Read),
            (1, Kind::Read),
            (1, Kind::Lease),
        ];
        let waits = callers.map(|(shard, kind)| {
            set_worker(shard);
            table.register(kind, soon(60_000)).unwrap()
        });
        assert_eq!((table.most_waits(), table.waits_max()), (2, 4));

        drop(waits);
        assert_eq!(table.most_waits(), 0);
    }
}
