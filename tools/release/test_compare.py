"""tools/release/compare on a small workspace, in which items move from `upper` into the new crate `lower`."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
ITEMS = """
pub mod store {
    #[derive(Clone)] pub struct Options { pub size: u64 }
    impl Options { pub fn check(&self) {} }
    pub trait Store { fn open(options: Options); }
}
mod private { pub enum Kind { Memory, Disk(u8) } }
pub use private::Kind;
pub mod limits { pub const KEYS: u64 = 1; }
pub struct Follower { pub lag: u64 }
pub fn serve() {}
"""
MOVED = ITEMS.replace("Follower", "Standby")
OLD_PATHS = """
pub use lower::{Kind, store};
pub mod limits { pub use lower::limits::*; }
mod released {
    #[deprecated] pub type Follower = lower::Standby;
    #[deprecated] pub fn serve() {}
}
pub use released::*;
"""
FACADE = "pub use upper::Kind; pub use upper as whole;"


class Compare(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.scripts = shutil.copytree(HERE, self.root / "tools/release")
        checks = subprocess.check_output([HERE.parent / "install", "cargo-semver-checks"], text=True).strip()
        (self.root / "tools/install").write_text(f"#!/bin/sh\necho '{checks}'")
        (self.root / "tools/install").chmod(0o755)
        self.release(FACADE)

    def release(self, facade):
        self.write("0.1.0", upper=ITEMS, facade=facade)
        # A tree serves as well as a commit, and needs no author.
        tree = subprocess.check_output("git init -q && git add . && git write-tree", shell=True, cwd=self.root)
        (self.scripts / "commit").write_bytes(b"#!/bin/sh\necho " + tree)

    def write(self, version, **crates):
        """Each crate depends on the one before it."""
        (self.root / "Cargo.toml").write_text('[workspace]\nresolver = "3"\nmembers = ["crates/*"]')
        dependency = ""
        for name, code in crates.items():
            folder = self.root / "crates" / name
            (folder / "src").mkdir(parents=True, exist_ok=True)
            (folder / "src/lib.rs").write_text(code)
            package = f'[package]\nname = "{name}"\nversion = "{version}"\nedition = "2024"\n'
            (folder / "Cargo.toml").write_text(package + dependency)
            dependency = f'[dependencies]\n{name}.path = "../{name}"'
        subprocess.run(["cargo", "generate-lockfile", "--quiet", "--offline"], cwd=self.root, check=True)

    def check(self, crates, findings):
        environment = os.environ | {"CARGO_BUILD_BUILD_DIR": str(self.root / "target"), "CARGO_TERM_COLOR": "never"}
        command = [self.scripts / "compare", *crates]
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        output = ran.stdout + ran.stderr
        self.assertCountEqual(re.findall(r"--- failure (\w+)", output), findings, output)
        self.assertEqual(ran.returncode, 1 if findings else 0, output)

    def test_moved_renamed_and_deprecated_items_pass(self):
        lower = re.sub(r"pub (struct|enum|trait|fn|const|size)", r"#[deprecated] \g<0>", MOVED)
        self.write("0.2.0", lower=lower, upper=OLD_PATHS, facade=FACADE)
        self.check([], findings=[])

    def test_changes_of_moved_items_and_a_lost_reexport_fail(self):
        changes = {
            "constructible_struct_adds_field": ("pub size: u64", "pub size: u64, pub more: u64"),
            "inherent_method_missing": ("pub fn check(&self) {}", ""),
            "derive_trait_impl_removed": ("#[derive(Clone)]", ""),
            "trait_method_added": ("fn open", "fn close(); fn open"),
            "enum_variant_added": ("Disk(u8)", "Disk(u8), Tape"),
            "pub_module_level_const_missing": ("KEYS", "VALUES"),
            "struct_pub_field_missing": ("pub lag: u64", ""),
        }
        lower = MOVED
        for old, new in changes.values():
            lower = lower.replace(old, new)
        self.write("0.2.0", lower=lower, upper=OLD_PATHS, facade=FACADE.replace("pub use upper::Kind;", ""))
        self.check(["facade"], findings=[*changes, "enum_missing"])

    def test_names_of_a_dependency_count_only_if_they_are_reexported(self):
        facade = "pub use upper::Kind;"
        self.release(facade)
        upper = ITEMS.replace("pub fn serve() {}", "").replace("Disk(u8)", "Disk(u8), Tape")
        self.write("0.2.0", upper=upper, facade=facade)
        self.check(["facade"], findings=["enum_variant_added"])
        self.check([], findings=["enum_variant_added", "function_missing"])


if __name__ == "__main__":
    unittest.main()
