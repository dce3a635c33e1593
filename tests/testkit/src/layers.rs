//! Checks that the modules of a crate form layers, so that a reader can understand each without those above it.

// Only tests call this. It reads their crate's files, and fails them with a panic.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The order of a crate's modules.
#[derive(Clone, Copy, Debug)]
pub struct Layers<'a> {
    /// All modules, from the bottom to the top. A module imports only from those before it.
    pub modules: &'a [&'a str],
    /// The exported macros, each with the module that defines it.
    pub macros: &'a [(&'a str, &'a str)],
}

impl Layers<'_> {
    /// Checks the crate in `crate_dir`.
    ///
    /// # Panics
    /// If an import points upward, or if a listed module does not exist.
    #[track_caller]
    pub fn check(&self, crate_dir: &str) {
        let sources = sources(crate_dir);
        let violations = self.upward_imports(&sources);
        assert!(violations.is_empty(), "see `LAYERS` in lib.rs: {violations:#?}");

        let modules = BTreeSet::from_iter(sources.keys().map(|file| first_name(file)));
        let mut layers = self.modules.to_vec();
        layers.sort_unstable();
        assert_eq!(layers, Vec::from_iter(modules));
    }

    fn layer_of(&self, module: &str) -> Option<usize> {
        self.modules.iter().position(|layer| *layer == module)
    }

    /// The layer that provides an item. A name that the crate's root re-exports counts for the top layer.
    fn layer_of_item(&self, path: &str) -> usize {
        let name = first_name(path);
        let definition = self.macros.iter().find(|(exported, _)| *exported == name);
        let module = definition.map_or(name, |(_, module)| *module);
        self.layer_of(module).unwrap_or(self.modules.len() - 1)
    }

    /// Describes each import from a higher layer, and each file that has no layer.
    fn upward_imports(&self, sources: &Sources) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for (file, source) in sources {
            let Some(layer) = self.layer_of(first_name(file)) else {
                found.insert(format!("{file} is in no layer"));
                continue;
            };
            for path in imports::paths_in(file, source) {
                if self.layer_of_item(&path) > layer {
                    found.insert(format!("{file} imports {path}"));
                }
            }
        }
        found
    }
}

/// The text of each file of a module, by its path below `src`.
type Sources = BTreeMap<String, String>;

fn sources(crate_dir: &str) -> Sources {
    let root = Path::new(crate_dir).join("src");
    let mut sources = Sources::new();
    let mut unread = vec![root.clone()];
    while let Some(path) = unread.pop() {
        if path.is_dir() {
            unread.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
            sources.insert(file.to_owned(), std::fs::read_to_string(&path).unwrap());
        }
    }
    // The root declares the modules, and belongs to none of them.
    sources.remove("lib.rs");
    sources
}

/// The first name in the path of a file or an item.
fn first_name(path: &str) -> &str {
    path.split(['/', '.', ':']).next().unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYERS: Layers<'static> = Layers {
        modules: &[
            "time", "methods", "limits", "activity", "fair", "auth", "replica", "audit", "core", "grpc",
            "top",
        ],
        macros: &[("rpc", "methods")],
    };

    /// Checks that a file with this text has exactly these forbidden imports.
    #[track_caller]
    fn check(file: &str, source: &str, forbidden: &[&str]) {
        let sources = Sources::from([(file.to_owned(), source.to_owned())]);
        let expected = Vec::from_iter(forbidden.iter().map(|path| format!("{file} imports {path}")));
        assert_eq!(Vec::from_iter(LAYERS.upward_imports(&sources)), expected);
    }

    #[test]
    fn planted_upward_import_is_found_in_each_form() {
        check("fair.rs", "use crate::core::Core;", &["core::Core"]);
        check("fair.rs", "pub use crate::auth;", &["auth"]);
        check(
            "fair.rs",
            "use crate::{time, core::{self as c, Core}};",
            &["core", "core::Core"],
        );
        check("fair.rs", "fn f() { crate::core::f::<u8>() }", &["core::f"]);
        check(
            "fair.rs",
            "macro_rules! m { () => { $crate::core::f() } }",
            &["core::f"],
        );
        check("fair.rs", "use super::core::Core;", &["core::Core"]);
        check("audit/mod.rs", "use super::core::Core;", &["core::Core"]);
        check("auth/jwt.rs", "use super::super::core::Core;", &["core::Core"]);
        check("fair.rs", "mod a { use super::super::core; }", &["core"]);
        check("fair.rs", "mod a { fn f() {} } use super::core;", &["core"]);
    }

    #[test]
    fn names_at_the_root_count_for_the_top_layer_and_macros_for_their_own() {
        check("grpc.rs", "use crate::Core;", &["Core"]);
        check("fair.rs", "use crate::handle::Identity;", &["handle::Identity"]);
        check("fair.rs", "use super::*;", &["*"]);
        check("time.rs", "use crate::rpc;", &["rpc"]);
        check("fair.rs", "use crate::rpc;", &[]);
    }

    #[test]
    fn downward_imports_comments_and_literals_are_permitted() {
        check("fair.rs", "use crate::{activity::trace, limits};", &[]);
        check("auth/jwt.rs", "use super::core;", &[]);
        check("fair.rs", "mod tests { use super::*; }", &[]);
        check("fair.rs", "/// See [`crate::core`].\n/* crate::core */", &[]);
        check("fair.rs", r##"f("\" crate::core", r#"" crate::core"#)"##, &[]);
    }

    #[test]
    fn quotes_and_braces_in_literals_hide_no_import() {
        let source = r#"fn f<'a>() { g('"', '}', '\'', "//", r"\"); crate::core::f() }"#;
        check("fair.rs", source, &["core::f"]);
    }

    #[test]
    fn module_that_is_missing_from_the_layers_is_found() {
        let sources = Sources::from([("new.rs".to_owned(), String::new())]);
        assert_eq!(
            Vec::from_iter(LAYERS.upward_imports(&sources)),
            ["new.rs is in no layer"]
        );
    }
}
