//! The paths of a member's files.
//!
//! The *root* is the directory with the identity, and by default with the log and the store. The disk says where it is, so every
//! command finds a member by its data directory alone.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_options::MemberOptions;

use super::moves::entries_named;
use super::table::{self, Fate, IDENTITY, LOG, MEMBER, ROOT, STORE, VOTE, VOTE_SPARE};

/// Where the root is in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The data directory itself.
    Top,
    /// `member/kvorum`, which etcd's runbooks delete and copy together with `member`.
    BelowMember,
}

impl Layout {
    /// Releases below this feature level know only [`Layout::Top`].
    const BELOW_MEMBER_LEVEL: u32 = 10;

    /// The layout of a member that joins a cluster at `feature_level`. During an upgrade, it must be able to roll back.
    ///
    /// A root that was emptied by [setting its data aside](super::aside) is used again. A recovery needs `kvorum serve`, but the
    /// member may return to etcd's flags and runbooks afterwards.
    pub fn of_new_member(options: &MemberOptions, feature_level: u32) -> Layout {
        let belongs_below =
            options.etcd.identity.is_some() || Places::of(options).layout == Layout::BelowMember;
        if belongs_below && feature_level >= Layout::BELOW_MEMBER_LEVEL {
            Layout::BelowMember
        } else {
            Layout::Top
        }
    }
}

/// A part of a member's data that may have a directory of its own.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    Log,
    Store,
}

impl Part {
    pub(super) fn name(self) -> &'static str {
        match self {
            Part::Log => LOG,
            Part::Store => STORE,
        }
    }

    /// Its directory may also have other files, such as etcd's log.
    fn owns(self, file: &str) -> bool {
        match self {
            Part::Log => {
                let is_segment = file
                    .strip_suffix(".log")
                    .is_some_and(|number| u64::from_str_radix(number, 16).is_ok());
                is_segment || file.starts_with("spare-") || [VOTE, VOTE_SPARE].contains(&file)
            }
            Part::Store => ["CURRENT", "g-", "damaged-", "placeholder", ".rename-trial"]
                .iter()
                .any(|own| file.starts_with(own)),
        }
    }
}

/// The directories of a member, as of one look at the disk.
#[derive(Clone, Debug)]
pub struct Places {
    pub data: PathBuf,
    pub layout: Layout,
    /// The configured directory of the log.
    pub log: Option<PathBuf>,
    /// The configured directory of the store.
    pub store: Option<PathBuf>,
}

impl Places {
    pub fn of(options: &MemberOptions) -> Places {
        Places {
            log: options.storage.log_dir.clone(),
            store: options.storage.store_dir.clone(),
            ..Places::at(&options.data_dir)
        }
    }

    /// The places of a member whose log and store are in its root.
    pub fn at(data_dir: &Path) -> Places {
        let is_below = data_dir.join(MEMBER).join(ROOT).is_dir() && !data_dir.join(IDENTITY).exists();
        Places {
            data: data_dir.to_owned(),
            layout: if is_below {
                Layout::BelowMember
            } else {
                Layout::Top
            },
            log: None,
            store: None,
        }
    }

    pub fn with(&self, layout: Layout) -> Places {
        Places {
            layout,
            ..self.clone()
        }
    }

    pub fn root(&self) -> PathBuf {
        match self.layout {
            Layout::Top => self.data.clone(),
            Layout::BelowMember => self.data.join(MEMBER).join(ROOT),
        }
    }

    /// The path of an entry of the [table].
    pub fn entry(&self, name: &str) -> PathBuf {
        match table::find(name) {
            Some(entry) if entry.is_in_root => self.root().join(name),
            _ => self.data.join(name),
        }
    }

    /// Also true if the identity is damaged.
    pub fn has_identity(&self) -> bool {
        self.entry(IDENTITY).exists()
    }

    pub fn dir(&self, part: Part) -> PathBuf {
        let configured = match part {
            Part::Log => &self.log,
            Part::Store => &self.store,
        };
        configured.clone().unwrap_or_else(|| self.entry(part.name()))
    }

    /// Whether the operator has provided the directory of `part`, so that only its files may go.
    pub(super) fn must_stay(&self, part: Part) -> bool {
        let dir = self.dir(part);
        let mut configured = self.log.iter().chain(&self.store);
        dir.is_symlink() || configured.any(|configured| configured.starts_with(&dir))
    }

    pub fn files(&self, part: Part) -> io::Result<Vec<PathBuf>> {
        entries_named(&self.dir(part), |file| part.owns(file))
    }

    /// The existing files beside the identity that have this fate.
    pub(super) fn small_files(&self, fate: Fate) -> io::Result<Vec<PathBuf>> {
        entries_named(&self.root(), |name| {
            table::small_files().any(|entry| entry.name == name && entry.fate == fate)
        })
    }

    /// The directory of etcd's log. With `--wal-dir`, kvorum's log shares it.
    pub fn etcd_wal(&self) -> PathBuf {
        self.log.clone().unwrap_or_else(|| self.default_etcd_wal())
    }

    pub fn default_etcd_wal(&self) -> PathBuf {
        self.data.join(MEMBER).join("wal")
    }

    /// Even an empty log preallocates four segments, so segments are half the default size to save disk space.
    pub fn log_options(&self) -> kvorum_wal::Options {
        kvorum_wal::Options {
            segment_bytes: 32 << 20,
            // If the log is in another directory, the file `vote` is next to the identity.
            vote_dir: self.log.is_some().then(|| self.root()),
            ..kvorum_wal::Options::default()
        }
    }
}
