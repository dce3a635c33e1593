//! Finds the bases and changes although a small object beside them is lost: `kvorum-backup.json`, or the end of a base.

use crate::archive::{OWNER, is_uuid};
use crate::names::{Base, Changes, Piece};
use crate::{Archive, Catalog, Error, Key, Location, seal, succession};

/// Each part of a base but the last has at least this much content, and the last one has less.
pub(crate) const PART_BYTES: usize = if cfg!(test) { 64 } else { 8 << 20 };
/// A key is tried on so many objects, because some may be damaged.
const SAMPLES: usize = 16;

/// The UUIDs of the clusters that have a folder in a location, without those that a recovery has replaced.
pub(crate) fn clusters(location: &Location) -> Result<Vec<String>, Error> {
    let mut folders = location.objects.folders()?;
    folders.retain(|folder| is_uuid(folder));
    for folder in folders.clone() {
        let replaced = succession::recorded(location, &folder)?;
        folders.retain(|other| replaced.iter().all(|earlier| earlier.cluster != *other));
    }
    Ok(folders)
}

impl Archive {
    /// Opens the only backup in a location without a readable `kvorum-backup.json`.
    pub(crate) fn find(location: &Location, key: Option<Key>) -> Result<Archive, Error> {
        match &clusters(location)?[..] {
            [] => Err(Error::Refused(format!(
                "there is no backup: {OWNER} is missing, or its bucket or directory; give the location as in --backup-to"
            ))),
            [folder] => Archive::recognize(location, key, folder),
            folders => Err(Error::Refused(format!(
                "{OWNER} is missing or damaged, and several clusters have a folder: {}; move the wanted one to an empty location",
                folders.join(", ")
            ))),
        }
    }

    /// Opens the folder of a cluster, unless its objects show that `key` is not their key.
    pub(crate) fn recognize(location: &Location, key: Option<Key>, folder: &str) -> Result<Archive, Error> {
        let archive = Archive {
            location: location.clone(),
            key,
            folder: folder.to_owned(),
            predecessors: succession::recorded(location, folder)?,
            lacks_owner: true,
            accepts_stored_history: false,
        };
        let mut listing = location.objects.list(folder)?;
        listing.retain(|(name, _)| Changes::parse(name).is_some() || Base::parse(name).is_some());
        listing.sort_by_key(|(_, bytes)| *bytes);
        let mut objection = None;
        // Objects that were cut are the smallest, so the samples are of all sizes.
        for (name, _) in listing.iter().step_by(listing.len().div_ceil(SAMPLES).max(1)) {
            let path = archive.path(name);
            let Some(sealed) = location.objects.get(&path)? else {
                continue;
            };
            objection = match (seal::is_encrypted(&sealed), &archive.key) {
                (Some(true), None) => Some("the backup is encrypted; give its key file"),
                (Some(true), Some(_)) => Some("the backup is encrypted with another key; give its key file"),
                (Some(false), Some(_)) => Some("the backup is not encrypted; give no key file"),
                _ => objection,
            };
            if seal::open(archive.key.as_ref(), &path, sealed).is_some() {
                return Ok(archive);
            }
        }
        objection.map_or(Ok(archive), |why| Err(Error::Refused(why.to_owned())))
    }

    /// Like [`Archive::catalog`], and with the bases that have all parts but no end. It reads the last part of each such base.
    ///
    /// # Errors
    /// The location does not answer.
    pub fn catalog_to_restore(&self) -> Result<Catalog, Error> {
        let mut catalog = self.catalog()?;
        let ends = self.lost_ends(&catalog)?;
        if !ends.is_empty() {
            catalog.add_ends(ends);
        }
        // A listing may miss an object that is stored meanwhile, and yet have the next one.
        if catalog.hole_after().is_some() {
            catalog.fill_holes(self.location.objects.list(&self.folder)?);
        }
        Ok(catalog)
    }

    /// The ends that are missing although their bases have all parts.
    pub(crate) fn lost_ends(&self, catalog: &Catalog) -> Result<Vec<(Base, Piece)>, Error> {
        let mut ends = Vec::new();
        for (base, pieces) in &catalog.bases {
            let parts = pieces.len() as u64;
            if parts == 0 || !pieces.keys().copied().eq((0..parts).map(Piece::Part)) {
                continue;
            }
            match self.get(&base.name(Piece::Part(parts - 1))) {
                Ok(last) if last.len() < PART_BYTES => ends.push((*base, Piece::End { parts })),
                Ok(_) | Err(Error::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(ends)
    }
}
