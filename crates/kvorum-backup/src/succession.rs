//! A recovered cluster continues in the location of the cluster that it replaces, its *predecessor*.
//!
//! Each cluster has its own folder, so the successor only rewrites `kvorum-backup.json`. Members of the predecessor are then refused,
//! and its points in time can be restored until they are too old. Only a member whose [`predecessors`](crate::Member::predecessors) name the owner may
//! do this, so that a restored copy never takes the location of its original.

use serde::{Deserialize, Serialize};

use crate::archive::{OWNER, Owner, is_uuid, json, parse_owner};
use crate::names::{Base, Piece};
use crate::notice::NOTICE;
use crate::salvage::clusters;
use crate::{Archive, Error, Location, Options, Standing};

/// A copy of the list in the successor's folder. It identifies the newest cluster if `kvorum-backup.json` is lost.
const PREDECESSORS: &str = "predecessors";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub cluster: String,
    /// When it was replaced, in the cluster time of the location's owner. No wall clock decides what is deleted.
    replaced_ms: i64,
}

/// The predecessors that the folder of a cluster names.
pub(crate) fn recorded(location: &Location, folder: &str) -> Result<Vec<Predecessor>, Error> {
    let content = location.objects.get(&format!("{folder}/{PREDECESSORS}"))?;
    Ok(serde_json::from_slice(&content.unwrap_or_default()).unwrap_or_default())
}

/// Makes this member's cluster the owner, if the location belongs to a cluster that it has `replaced`.
pub(crate) fn succeed(options: &Options, standing: &Standing, replaced: &[u128]) -> Result<(), Error> {
    let location = &options.location;
    let former = Archive::open(location.clone(), options.key.clone())?;
    if !replaced.contains(&former.uuid()) {
        return Ok(());
    }

    let now_ms = standing.cluster_ms as i64;
    let mut predecessors = vec![Predecessor {
        cluster: former.folder.clone(),
        replaced_ms: now_ms,
    }];
    // A recovery sets cluster time back, so the earlier predecessors keep their ages instead of their times.
    let former_ms = former.head()?.map(|head| head.cluster_ms as i64);
    let folders = location.objects.folders()?;
    for earlier in former
        .valid_predecessors()
        .filter(|earlier| folders.contains(&earlier.cluster))
    {
        let age_ms = former_ms.map_or(0, |ms| ms.saturating_sub(earlier.replaced_ms).max(0));
        predecessors.push(Predecessor {
            cluster: earlier.cluster.clone(),
            replaced_ms: now_ms - age_ms,
        });
    }

    let mut owner = Owner::new(standing.cluster, options.key.as_ref());
    let copy = format!("{}/{PREDECESSORS}", owner.cluster);
    location.objects.put(&copy, json(&predecessors).into())?;
    owner.predecessors = predecessors;
    location.objects.put(OWNER, json(&owner).into())?;
    // If the predecessor still runs, it must learn of this. An idle writer polls only its notice, and reads the owner if that is gone.
    if let Err(error) = former.delete(&[NOTICE.to_owned()]) {
        tracing::debug!("cannot remove the notice of the predecessor: {error}");
    }
    tracing::info!(
        predecessor = former.cluster(),
        "continuing the backup in {location} after a recovery"
    );
    Ok(())
}

fn uuid_of(folder: &str) -> u128 {
    u128::from_str_radix(folder, 16).expect("the name of the folder was checked")
}

impl Location {
    /// The UUID of the cluster whose backup is here. This needs no key.
    ///
    /// # Errors
    /// The location does not answer, or has a newer format.
    pub fn owner(&self) -> Result<Option<u128>, Error> {
        let folder = match parse_owner(&self.objects.get(OWNER)?.unwrap_or_default())? {
            Some(owner) => Some(owner.cluster),
            None => clusters(self)?.pop(),
        };
        Ok(folder.as_deref().map(uuid_of))
    }
}

impl Archive {
    /// The UUID of its cluster.
    pub fn uuid(&self) -> u128 {
        uuid_of(&self.folder)
    }

    /// The UUIDs of the clusters that recoveries have replaced, newest first.
    pub fn predecessors(&self) -> Vec<u128> {
        self.earlier().iter().map(Archive::uuid).collect()
    }

    /// The backups of those clusters. Retention may have emptied them.
    pub fn earlier(&self) -> Vec<Archive> {
        self.valid_predecessors()
            .map(|predecessor| self.of_predecessor(predecessor))
            .collect()
    }

    /// The list has no checksum, and a damaged name must not direct retention at another folder.
    fn valid_predecessors(&self) -> impl Iterator<Item = &Predecessor> {
        let all = self.predecessors.iter();
        all.filter(|predecessor| {
            is_uuid(&predecessor.cluster) && uuid_of(&predecessor.cluster) != self.uuid()
        })
    }

    fn of_predecessor(&self, predecessor: &Predecessor) -> Archive {
        Archive {
            folder: predecessor.cluster.clone(),
            predecessors: Vec::new(),
            ..self.clone()
        }
    }

    /// Deletes the backups of the clusters that were replaced at least `keep_ms` before the cluster time `now_ms`. It spares a
    /// cluster that has left a takeover notice since.
    ///
    /// Their names stay in `kvorum-backup.json`, because rewriting it could undo a succession that happens meanwhile.
    pub(crate) fn remove_predecessors(&self, now_ms: u64, keep_ms: u64) -> Result<(), Error> {
        let oldest_ms = (now_ms as i64).saturating_sub_unsigned(keep_ms);
        for predecessor in self
            .valid_predecessors()
            .filter(|earlier| earlier.replaced_ms <= oldest_ms)
        {
            let archive = self.of_predecessor(predecessor);
            if archive.is_displaced()? {
                continue;
            }
            let listing = self.location.objects.list(&archive.folder)?;
            let (ends, rest): (Vec<String>, Vec<String>) = listing
                .into_iter()
                .map(|(name, _)| name)
                .partition(|name| matches!(Base::parse(name), Some((_, Piece::End { .. }))));
            archive.delete(&ends)?;
            archive.delete(&rest)?;
        }
        Ok(())
    }
}
