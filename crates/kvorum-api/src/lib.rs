//! Code that all services of a member use: the handle to its replica, permissions, reads, routes and the audit log.
//! The services, sockets, threads and files are in other crates.
//!
//! The modules form layers, and each imports only from those below it. `LAYERS` at the end of this file lists the order.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.

// Clippy's `disallowed_methods` forbids reading the clock, but this crate needs the clock for request deadlines.
#![allow(clippy::disallowed_methods)]

pub mod activity;
pub mod admin;
pub mod answering;
pub mod audit;
pub mod auth;
mod blocking;
pub mod condition;
pub mod context;
pub mod core;
pub mod errors;
pub mod fair;
pub mod grpc;
pub mod limits;
pub mod memory;
pub mod methods;
pub mod metrics;
mod metrics_page;
mod mutex;
pub mod names;
pub mod released;
pub mod replica;
pub mod time;
pub mod versions;

pub use released::paths::*;

#[cfg(test)]
mod tests {
    mod imports;

    use std::collections::{BTreeMap, BTreeSet};
    use std::path::Path;

    /// All modules of this crate, from the bottom to the top. A module imports only from those before it.
    const LAYERS: &[&str] = &[
        "blocking",
        "mutex",
        "time",
        "names",
        "versions",
        "errors",
        "methods",
        "condition",
        "limits",
        "activity",
        "fair",
        "auth",
        "memory",
        "metrics",
        "replica",
        "answering",
        "audit",
        "context",
        "core",
        "admin",
        "grpc",
        "metrics_page",
        "released",
        "tests",
    ];

    /// The only imports that point upward.
    const EXCEPTIONS: &[&str] = &[
        // These are the types of the two fields that ADR 25 describes.
        "activity/mod.rs imports released::slots::ActivitySlots",
        "replica/handle.rs imports released::slots::HandleSlots",
        // These re-exports keep released names at their old paths.
        "activity/mod.rs imports released::slots::AskPeer",
        "activity/mod.rs imports released::slots::Surroundings",
        "activity/mod.rs imports released::slots::answer_peer",
        "activity/mod.rs imports released::slots::status_of_member",
        "grpc/routes.rs imports released::Asked",
        "metrics.rs imports released::PeerFigures",
        "metrics.rs imports released::method::Method",
        "replica/handle.rs imports released::StoreFigures",
        "replica/local.rs imports released::Facts",
        "replica/local.rs imports released::Seen",
    ];

    /// The text of each file of a module, by its path below `src`.
    type Sources = BTreeMap<String, String>;

    fn sources() -> Sources {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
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

    fn layer_of(module: &str) -> Option<usize> {
        LAYERS.iter().position(|layer| *layer == module)
    }

    /// The layer that provides an item. Apart from the modules and the macro `rpc!`, the crate's root has only the
    /// re-exports of `released::paths`.
    fn layer_of_item(path: &str) -> Option<usize> {
        match first_name(path) {
            "rpc" => layer_of("methods"),
            name => layer_of(name).or(layer_of("released")),
        }
    }

    /// Describes each import from a higher layer, and each file that has no layer.
    fn upward_imports(sources: &Sources) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for (file, source) in sources {
            let Some(layer) = layer_of(first_name(file)) else {
                found.insert(format!("{file} is in no layer"));
                continue;
            };
            for path in imports::paths_in(file, source) {
                if layer_of_item(&path).unwrap() > layer {
                    found.insert(format!("{file} imports {path}"));
                }
            }
        }
        found
    }

    fn violations(sources: &Sources) -> Vec<String> {
        let mut found = upward_imports(sources);
        found.retain(|import| !EXCEPTIONS.contains(&import.as_str()));
        Vec::from_iter(found)
    }

    #[test]
    fn each_module_imports_only_from_lower_layers() {
        let violations = violations(&sources());
        assert!(violations.is_empty(), "see `LAYERS` in lib.rs: {violations:#?}");
    }

    #[test]
    fn each_layer_and_each_exception_exists() {
        let sources = sources();
        let modules = BTreeSet::from_iter(sources.keys().map(|file| first_name(file)));
        let mut layers = LAYERS.to_vec();
        layers.sort_unstable();
        assert_eq!(layers, Vec::from_iter(modules));

        let upward = upward_imports(&sources);
        for exception in EXCEPTIONS {
            assert!(upward.contains(*exception), "no longer true: {exception}");
        }
    }

    /// Checks that a file with this text has exactly these forbidden imports.
    #[track_caller]
    fn check(file: &str, source: &str, forbidden: &[&str]) {
        let sources = Sources::from([(file.to_owned(), source.to_owned())]);
        let expected = Vec::from_iter(forbidden.iter().map(|path| format!("{file} imports {path}")));
        assert_eq!(violations(&sources), expected);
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
    fn names_at_the_root_count_for_the_module_that_puts_them_there() {
        check("grpc.rs", "use crate::Core;", &["Core"]);
        check("fair.rs", "use crate::handle::Identity;", &["handle::Identity"]);
        check("fair.rs", "use super::*;", &["*"]);
        check("time.rs", "use crate::rpc;", &["rpc"]);
        check("fair.rs", "use crate::rpc;", &[]);
    }

    #[test]
    fn exception_permits_one_name_in_one_file() {
        check(
            "replica/local.rs",
            "use crate::released::{Facts, Lent};",
            &["released::Lent"],
        );
        check(
            "replica/pending.rs",
            "use crate::released::Facts;",
            &["released::Facts"],
        );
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
        assert_eq!(violations(&sources), ["new.rs is in no layer"]);
    }
}
