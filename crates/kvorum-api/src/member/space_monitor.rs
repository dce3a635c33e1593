//! Searches in the background for the prefixes that fill the store. It wakes only while space is low.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_model::Revision;
use kvorum_mvcc::ReadError;
use kvorum_mvcc::inspect::{Inspector, MainPrefix, Scope};

use super::MemberApi;
use crate::blocking::blocking;
use crate::space::advice::{cure, fullness, holding, share_of};
use crate::space::culprits::{Search, Shortage};

/// Unless the store grows, the pause after a search is so many times as long as the search, which thus takes 2 % of a core.
const PAUSE_PER_SEARCH: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// One search spends about this long on the history from before the start.
const SAMPLING_TIME: Duration = Duration::from_millis(200);
/// The first search waits this long for the store's survey. Without it, a refused prefix could grow a little after each restart.
const SURVEY_PATIENCE: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

impl MemberApi {
    /// Keeps the prefixes for the soft quota and for the warnings up to date. It never returns.
    pub async fn monitor_space(self) {
        let mut warned_at = None;
        loop {
            self.handle.space().measured.notified().await;
            self.follow_shortage(&mut warned_at).await;
            self.handle.space().set_culprits(None);
        }
    }

    /// Searches whenever that is due, until the store has enough space again.
    async fn follow_shortage(&self, warned_at: &mut Option<Instant>) {
        let gauge = self.handle.space();
        let mut shortage = Shortage::new(self.handle.state().facts().compacted);
        let mut since = Revision::MAX;
        let was_low = self.handle.fill().is_low;
        let mut searched = None;
        let mut due_at = Instant::now() + SURVEY_PATIENCE;
        loop {
            let fill = self.handle.fill();
            // A search for a low disk has waited for no survey, so the soft quota must not rely on it.
            if !self.handle.is_short_of_space(&fill) || fill.is_low != was_low {
                return;
            }
            let facts = self.handle.state().facts();
            // The entries with which a member catches up are no present growth.
            if self.handle.is_ready() {
                since = since.min(facts.revision);
            }
            let state = (facts.revision, fill.settled_compaction);
            let is_stale = gauge
                .culprits()
                .is_some_and(|last| last.is_stale(self.space_limits(), &fill));
            let is_due = searched != Some(state) && Instant::now() >= due_at;
            let has_shrunk = gauge.culprits().is_some_and(|last| last.has_shrunk(&fill));
            let is_compacted =
                has_shrunk && searched.is_some_and(|(_, settled)| settled < fill.settled_compaction);
            if !(is_due || is_stale || is_compacted || shortage.has_settled(&fill)) {
                // Either a measurement or the end of a pause can make a search due.
                let _ = tokio::time::timeout(PAUSE_MIN, gauge.measured.notified()).await;
                continue;
            }

            let began = Instant::now();
            let Some(search) = self.search_store(since).await else {
                tokio::time::sleep(PAUSE_MIN).await;
                continue;
            };
            searched = search.is_complete.then_some(state);
            due_at = Instant::now();
            if search.is_complete {
                due_at += PAUSE_MIN.max(began.elapsed() * PAUSE_PER_SEARCH);
            }

            let culprits = shortage.judge(search, &fill);
            if fill.is_low
                && culprits.is_certain
                && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
            {
                *warned_at = Some(began);
                let fullness = fullness(fill.used_bytes, self.space_limits());
                tracing::warn!(
                    "space is low: the store takes {fullness}; {}",
                    self.diagnosis(&culprits.prefixes, culprits.whole_bytes)
                );
            }
            gauge.set_culprits(Some(culprits));
        }
    }

    /// Returns `None` if the store cannot be read now. Damage has its own reports.
    async fn search_store(&self, since: Revision) -> Option<Search> {
        let state = self.handle.state().pinned();
        let compacted = state.facts().compacted;
        let inspector = state.inspector();
        let unflushed_bytes = self.handle.fill().unflushed_bytes;
        let found = blocking(move || search(&inspector, compacted, since, unflushed_bytes))
            .await
            .ok()?;
        found
            .inspect_err(|error| tracing::debug!(%error, "cannot search for the prefix that fills the store"))
            .ok()
    }

    fn diagnosis(&self, prefixes: &[MainPrefix], whole_bytes: u64) -> String {
        let Some(first) = prefixes.first() else {
            return "no prefix holds most of it; see `kvorum du`".to_owned();
        };
        let first = share_of(first, whole_bytes);
        format!(
            "{}; {}",
            holding(&first),
            cure(&first, self.handle.state().facts().revision)
        )
    }

    /// Tells the log what fills the store, after a write was refused for the quota. Clients get etcd's text.
    pub(super) fn log_full_store(&self) {
        if !self.metrics.activity().is_quota_due() {
            return;
        }
        let api = self.clone();
        tokio::spawn(async move {
            let search = api
                .search_store(Revision::MAX)
                .await
                .filter(|search| search.is_complete);
            let diagnosis = search.map(|search| api.diagnosis(&search.main, search.census_bytes));
            tracing::warn!(
                quota_bytes = api.space_limits().quota_bytes,
                "refusing writes because the store has reached its quota: {}; or run `kvorum settings set quota SIZE`",
                diagnosis.as_deref().unwrap_or("see `kvorum doctor`")
            );
        });
    }
}

fn search(
    inspector: &Inspector,
    compacted: Revision,
    since: Revision,
    unflushed_bytes: u64,
) -> Result<Search, ReadError> {
    let began = Instant::now();
    let mut is_complete = inspector.survey()?;
    while !is_complete && began.elapsed() < SAMPLING_TIME {
        is_complete = inspector.survey()?;
    }

    let mut census = inspector.census(&Scope::prefix(Bytes::new()), unflushed_bytes)?;
    let census_bytes = census.bytes();
    let main = census.main_prefixes();
    census.keep_after(since);
    Ok(Search {
        compacted,
        is_complete,
        census_bytes,
        main,
        growing: census.main_prefixes(),
    })
}
