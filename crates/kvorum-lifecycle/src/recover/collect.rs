//! Gathers the [`evidence`](super::evidence) that the survey and the source do not give. It judges nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use kvorum_api::member::site::Question as SiteQuestion;
use kvorum_backup::{Archive, Liveness};
use kvorum_mvcc::site::SiteInfo;

use super::evidence::{BackupWriter, Occupant, OldAddress};
use super::host::Host;
use super::survey::Survey;
use crate::bootstrap::restore::Progress;
use crate::recovery::message::{Addresses, Inspection, NoReport, Question, SiteReport};

const SITE_TIMEOUT: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Watches a backup location on another thread, until it has a result or is dropped.
pub(super) struct WriterWatch {
    result: Receiver<BackupWriter>,
    is_cancelled: Arc<AtomicBool>,
}

impl WriterWatch {
    pub(super) fn start(archive: Archive) -> WriterWatch {
        let (sender, result) = mpsc::channel();
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let cancel = is_cancelled.clone();
        std::thread::spawn(move || {
            let writer = match archive.watch_writer(&cancel) {
                Ok(Liveness::Alive) => BackupWriter::Alive,
                Ok(Liveness::Silent) => BackupWriter::Absent,
                Ok(Liveness::Unprompted(why)) => BackupWriter::Unknown(format!(
                    "nothing was stored there, but the request to which an idle cluster responds has failed: {why}"
                )),
                Err(error) => BackupWriter::Unknown(error.to_string()),
            };
            sender.send(writer).is_ok()
        });
        WriterWatch { result, is_cancelled }
    }

    pub(super) fn finish(self, progress: Progress<'_>) -> BackupWriter {
        loop {
            match self.result.recv_timeout(PROGRESS_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => progress("watching the backup", 0, 0),
                result => return result.expect("the watch does not panic"),
            }
        }
    }
}

impl Drop for WriterWatch {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// Adds the inspections of the members that have not given one yet, by their names.
pub(super) fn inspect(host: &Host, survey: &Survey, inspections: &mut BTreeMap<String, Inspection>) {
    let members = survey.reports.iter().map(|report| &report.standing);
    let addresses = members
        .filter(|member| !inspections.contains_key(&member.name))
        .map(|member| (member.name.clone(), member.address.clone()));
    let answers = host.ask(addresses.collect(), Question::Inspect).into_iter();
    inspections.extend(answers.filter_map(|(name, answer)| Some((name, answer.ok()?.inspection?))));
}

pub(super) fn old_addresses(host: &Host, survey: &Survey, addresses: &Addresses) -> Vec<OldAddress> {
    let mut found = Vec::new();
    for (name, answer) in host.ask(addresses.clone(), Question::Report) {
        let occupant = match answer {
            Ok(report) if survey.has_answered_at(&name, &report.standing.address) => Occupant::Participant,
            Ok(report) if report.standing.cluster.is_none() => Occupant::EmptyMember,
            Ok(_) | Err(NoReport::Unsupported) => Occupant::Member,
            Err(NoReport::Failed(_)) => Occupant::Nobody,
        };
        let address = addresses[&name].clone();
        found.push(OldAddress {
            name,
            address,
            occupant,
        });
    }
    found
}

pub(super) fn sites(host: &Host, known: &SiteReport) -> Vec<SiteInfo> {
    let question = SiteQuestion {
        urls: known.others.values().flatten().cloned().collect(),
        patience: SITE_TIMEOUT,
        is_enough: Box::new(|_| false),
    };
    let answers = host
        .runtime
        .block_on(kvorum_standby::describe_sites(&host.options.standby, question));
    answers.into_iter().flatten().collect()
}
