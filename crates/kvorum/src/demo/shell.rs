//! Writes the commands that the demo suggests, so that they can be pasted into another terminal.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use kvorum_model::shell::word;

/// The command that runs this program from the current directory.
pub fn invocation() -> String {
    let Ok(program) = std::env::current_exe() else {
        return "kvorum".to_owned();
    };
    let here = std::env::current_dir().unwrap_or_default();
    let path = std::env::var_os("PATH").unwrap_or_default();
    typed(&program, &here, &path)
}

/// The name of the program if `PATH` finds it, else its relative path, else its absolute path.
fn typed(program: &Path, here: &Path, path: &OsStr) -> String {
    let name = program.file_name().unwrap_or_default();
    let found = std::env::split_paths(path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file());
    let same = |file: PathBuf| file.canonicalize().ok() == program.canonicalize().ok();
    if found.is_some_and(same) {
        return name.display().to_string();
    }
    let typed = match program.strip_prefix(here) {
        Ok(relative) => format!("./{}", relative.display()),
        Err(_) => program.display().to_string(),
    };
    word(&typed)
}

/// Quotes a path for the shell, if necessary.
pub fn quoted(path: &Path) -> String {
    word(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// After `cargo run` in another directory, `PATH` may have no `kvorum`.
    #[test]
    fn the_program_is_named_so_that_the_shell_finds_it() {
        let home = tempfile::tempdir().unwrap();
        let (bin, other) = (home.path().join("bin"), home.path().join("other"));
        for dir in [&bin, &other] {
            fs::create_dir(dir).unwrap();
            fs::write(dir.join("kvorum"), "").unwrap();
        }
        let program = bin.join("kvorum");
        let check = |here: &Path, path: &[&Path], expected: &str| {
            let path = std::env::join_paths(path).unwrap();
            assert_eq!(typed(&program, here, &path), expected);
        };
        let absolute = program.display().to_string();
        check(home.path(), &[], "./bin/kvorum");
        check(&other, &[], &absolute);
        check(&other, &[&bin], "kvorum");
        check(&other, &[&other, &bin], &absolute);
        let spaced = typed(Path::new("/a b/it's/kvorum"), &other, OsStr::new(""));
        assert_eq!(spaced, r#""/a b/it's/kvorum""#);
    }
}
