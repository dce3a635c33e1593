//! The file with the addresses of peers that have not moved to TLS yet, one per line. It exists only while there are such peers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

pub fn path(dir: &Path) -> PathBuf {
    dir.join("fixtures/plaintext-peers")
}

/// Without a readable file, no peer is reached in plaintext.
pub fn read(dir: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(path(dir)).unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
}

/// Does not sync, because it runs on the replica's thread. A lost removal is repeated at the next connection. After
/// a lost addition, the error of the connection names the remedy.
pub fn write(dir: &Path, addresses: &BTreeSet<String>) -> io::Result<()> {
    let path = path(dir);
    if addresses.is_empty() {
        return if path.exists() {
            fs::remove_file(path)
        } else {
            Ok(())
        };
    }
    fs::create_dir_all(path.parent().expect("it is in a directory"))?;
    let temporary = path.with_extension("tmp");
    let lines: Vec<&str> = addresses.iter().map(String::as_str).collect();
    fs::write(&temporary, lines.join("\n") + "\n")?;
    fs::rename(temporary, path)
}
