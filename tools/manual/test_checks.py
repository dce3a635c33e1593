"""The checks of the manual find the faults that are planted here."""

import subprocess
import tempfile
import unittest
from pathlib import Path

import check
from stage import stage
from transcript import Block, Mismatch, Terminal

SOUND = {
    "docs/SUMMARY.md": "[Home](README.md)\n- [Kept](reference/guarantees.md)\n# For contributors\n- [Notes](../NOTES.md)\n",
    "docs/README.md": "# Home\n\n## The `top` list\n\n[a](../NOTES.md#notes), `[b](code.md)`\n",
    "docs/reference/guarantees.md": "# Guarantees\n\n### Kept\n\n[`is_kept`](../../src/kept.rs)\n",
    "NOTES.md": "# Notes\n\n[a](docs/README.md#the-top-list)\n",
    "src/kept.rs": "// docs/reference/guarantees.md#kept\n#[test]\nfn is_kept() {}\nfn helper() {}\n",
}


class Checks(unittest.TestCase):
    def directory(self, files):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        return root

    def faults(self, changes):
        checkout = self.directory(SOUND | changes)
        subprocess.run(["git", "init", "--quiet", checkout], check=True)
        checks = (check.summary_faults, check.repository_faults, check.guarantee_faults, check.script_faults)
        return [fault for faults_of in checks for fault in faults_of(checkout)]

    def test_sound_manual_has_no_fault(self):
        self.assertEqual(self.faults({}), [])

    def test_each_planted_fault_is_named(self):
        for file, addition, fault in [
            ("NOTES.md", "[a](gone.md)", "there is no gone.md"),
            ("NOTES.md", "[a](docs/README.md#gone)", "has no heading #gone"),
            ("src/kept.rs", "// docs/gone.md", "there is no docs/gone.md"),
            ("src/kept.rs", "// docs/README.md#gone", "has no heading #gone"),
            ("NOTES.md", "`set -a && . /etc/kvorum.env`", "as a script"),
            ("docs/more/new.md", "# New", "not in the book"),
            ("docs/reference/guarantees.md", "\n### Bare\n", "'Bare' names no test"),
            ("docs/reference/guarantees.md", "[`helper`](../../src/kept.rs)", "has no test helper"),
        ]:
            with self.subTest(addition):
                [found] = self.faults({file: SOUND.get(file, "") + addition})
                self.assertIn(fault, found)

    def test_links_of_the_built_book_stay_inside_and_hold(self):
        for target, faults in [("a.html#here", 0), ("a.html#gone", 1), ("gone.html", 1), ("../outside.html", 1)]:
            files = {"book/index.html": f'<a href="{target}">', "book/a.html": '<p id="here">', "outside.html": ""}
            self.assertEqual(len(list(check.book_faults(self.directory(files) / "book"))), faults, target)

    def test_search_finds_only_pages_for_users(self):
        for url, faults in [("guarantees.html#kept", 0), ("repository/NOTES.html#notes", 1)]:
            book = self.directory({"searchindex-1.js": f'{{"doc_urls":["{url}"]}}'})
            self.assertEqual(len(list(check.search_faults(self.directory(SOUND), book))), faults, url)

    def test_files_outside_docs_come_into_the_book(self):
        source = self.directory({})
        stage(self.directory(SOUND), source)
        self.assertIn("[a](repository/NOTES.md#notes), `[b](code.md)`", (source / "index.md").read_text())
        self.assertIn("[a](../index.md#the-top-list)", (source / "repository/NOTES.md").read_text())
        self.assertEqual((source / "repository/src/kept.rs.txt").read_text(), SOUND["src/kept.rs"])

    def test_transcript_fails_where_a_reader_would(self):
        terminal = Terminal(self.directory({}), {"PATH": "/usr/bin:/bin"})
        self.addCleanup(terminal.close)
        terminal.follow(Block("console", "$ name=one\n$ echo $name; seq 3\no…\n…\n3\n"))
        for block in [
            Block("console", "$ echo one\ntwo\n"),
            Block("console", "$ echo one; echo two\none\n"),
            Block("console", "$ echo one && false\none\n"),
            Block("console", "$ echo error: one\nerror: one\n"),
            Block("sh", "for command in false true; do $command; done\ntrue\n"),
            Block("toml", "name = 1\n"),
        ]:
            with self.subTest(block.text), self.assertRaises(Mismatch):
                terminal.follow(block)


if __name__ == "__main__":
    unittest.main(buffer=True)
