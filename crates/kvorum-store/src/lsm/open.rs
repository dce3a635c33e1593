//! Finds the files of a generation at a start. Nothing is removed before all checks have passed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::MARK_KEY;
use super::fault::{Fault, caught, reading};
use super::layout::{self, Generation};
use super::manifest::Manifest;
use super::table::TableDir;
use super::tables::{Placed, Tables};
use super::values::Values;
use super::values::file::ValueFile;
use super::version::{self, Version};

pub(super) struct Opened {
    pub table_dir: TableDir,
    pub tables: Arc<Tables>,
    pub values: Arc<Values>,
    /// The manifest on the disk.
    pub stated: Manifest,
    /// The manifest of the files that are there.
    pub found: Manifest,
}

impl Opened {
    /// Fills the empty directory of a new generation.
    pub fn create(home: &Generation, cache_bytes: u64) -> Result<Opened, Fault> {
        for dir in [home.tree(), home.tables()] {
            fs::create_dir(&dir)
                .map_err(|error| Fault::io(format_args!("making {}", dir.display()), &error))?;
        }
        let tables = Arc::<Tables>::default();
        let manifest = Manifest::empty(home.number);
        version::write(&home.tree(), manifest.version, &version::encode(&tables, true))?.install()?;
        manifest.write(home.path())?;
        Ok(Opened {
            table_dir: TableDir::new(home.tables(), cache_bytes, 0),
            tables,
            values: Arc::default(),
            stated: manifest.clone(),
            found: manifest,
        })
    }

    pub fn recover(home: &Generation, cache_bytes: u64) -> Result<Opened, Fault> {
        let stated = Manifest::read(home.path())?;
        let version = Version::read(&home.tree())?;
        stated.check_files(home.number, &version, &home.tables())?;
        stated.check_values(&home.values())?;
        // Many ways to copy files leave out an empty directory.
        if version.tables.is_empty() && !home.tables().exists() {
            fs::create_dir(home.tables())
                .map_err(|error| Fault::io(format_args!("making {}", home.tables().display()), &error))?;
        }
        home.sync_pointers()?;

        let next_id = layout::numbered(&home.tables(), "")?
            .last()
            .map_or(0, |id| id + 1);
        let table_dir = TableDir::new(home.tables(), cache_bytes, next_id);
        let mut tables = Vec::new();
        for listed in &version.tables {
            tables.push(Placed {
                file: table_dir.open(listed.id, listed.checksum, listed.summary)?,
                place: listed.place,
            });
        }
        let tables = caught("ordering the tables", || Ok(Arc::new(Tables::new(tables))))?;
        let mut found = stated.with_tables(version.number, &tables);
        found.mark = read_mark(&tables)?;
        stated.check_tree(&found)?;

        let value_file = |listing: &_| ValueFile::new(&home.values(), *listing, true);
        let value_files: Vec<_> = found.values.iter().map(value_file).collect();
        value_files.iter().for_each(ValueFile::open_ahead);
        let tree = home.tree();
        let mut needed = BTreeSet::from([
            home.tables(),
            tree.join(version::POINTER),
            version::path(&tree, version.number),
        ]);
        needed.extend(
            tables
                .all()
                .iter()
                .map(|table| table.file.table.path.to_path_buf()),
        );
        needed.extend(value_files.iter().map(|file| file.path.clone()));
        for dir in [tree, home.tables(), home.values()] {
            remove_others(&dir, &needed);
        }
        Ok(Opened {
            table_dir,
            tables,
            values: Values::default().with(&[], &value_files),
            stated,
            found,
        })
    }
}

fn read_mark(tables: &Tables) -> Result<u64, Fault> {
    let Some(entry) = reading("reading the mark", || tables.get(MARK_KEY))? else {
        return Ok(0);
    };
    let mark = entry.value[..].try_into().map(u64::from_le_bytes);
    mark.map_err(|_| Fault::Corrupt("the mark is malformed".into()))
}

/// Removes the files that a crash has left before they were listed, or after they were replaced.
fn remove_others(dir: &Path, needed: &BTreeSet<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if !needed.contains(&entry.path()) {
            // A file that stays is removed at the next start.
            let _ = fs::remove_file(entry.path());
        }
    }
}
