"""Checks the manual in the repository and as a built book: `check.py BOOK`."""

import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from pages import CHECKOUT, SUMMARY, Link, chapters, links, url_in_book

GUARANTEES = "docs/reference/guarantees.md"
CONTRIBUTORS_PART = "\n# For contributors\n"

FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
HEADING = re.compile(r"^#+ +(.+)$", re.MULTILINE)
NAMED_PAGE = r"\bdocs/[A-Za-z0-9_/-]+\.md(#[a-z0-9_-]+)?"
NAMED_TEST = re.compile(r"\[`(?P<name>\w+)`\]\((?P<file>[^)]+\.rs)\)")


def anchors(text: str) -> set[str]:
    """The anchors that GitHub gives to the headings of a page."""
    found: set[str] = set()
    seen = Counter[str]()
    for heading in HEADING.findall(FENCED_CODE.sub("", text)):
        words = re.sub(r"\]\([^)]*\)", "", heading).lower()
        anchor = re.sub(r"[^\w -]", "", words).replace(" ", "-")
        found.add(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor)
        seen[anchor] += 1
    return found


def link_faults(checkout: Path, origin: str, link: Link) -> Iterator[str]:
    target = checkout / link.path
    if not target.exists():
        yield f"{origin}: there is no {link.path}"
    elif link.anchor and target.suffix == ".md" and link.anchor not in anchors(target.read_text()):
        yield f"{origin}: {link.path} has no heading #{link.anchor}"


def git_grep(checkout: Path, *arguments: str) -> list[str]:
    command = ["git", "grep", "--untracked", "-I", "--extended-regexp", *arguments]
    result = subprocess.run(command, cwd=checkout, stdout=subprocess.PIPE, text=True, check=False)
    # 1 means that nothing matches.
    if result.returncode != 1:
        result.check_returncode()
    return result.stdout.splitlines()


def repository_faults(checkout: Path) -> Iterator[str]:
    """Links in all Markdown files, and pages that code, scripts and alerts name."""
    for page in git_grep(checkout, "--files-with-matches", "", "--", "*.md"):
        for link in links(page, (checkout / page).read_text()):
            yield from link_faults(checkout, page, link)
    # The tests of this check name missing pages on purpose.
    excluded = [":!*.md", ":!tools/manual/test_*"]
    for line in git_grep(checkout, "--only-matching", NAMED_PAGE, "--", *excluded):
        origin, _, target = line.rpartition(":")
        path, _, anchor = target.partition("#")
        yield from link_faults(checkout, origin, Link(path, anchor))


def script_faults(checkout: Path) -> Iterator[str]:
    """A shell would run what a secret in the member's variables happens to contain, and runbooks run as root."""
    for page in git_grep(checkout, "--files-with-matches", r"(^|[ `;&])(\.|source) +/etc/kvorum\.env", "--", "*.md"):
        yield f"{page}: the page runs /etc/kvorum.env as a script (kvorum's commands read that file themselves)"


def summary_faults(checkout: Path) -> Iterator[str]:
    listed = {SUMMARY, *chapters(checkout)}
    for file in sorted(checkout.glob("docs/**/*.md")):
        page = file.relative_to(checkout).as_posix()
        if page not in listed:
            yield f"{page}: the page is not in the book (add it to {SUMMARY})"


def pages_for_contributors(checkout: Path) -> list[str]:
    _, part = (checkout / SUMMARY).read_text().split(CONTRIBUTORS_PART)
    return [link.path for link in links(SUMMARY, part)]


def search_faults(checkout: Path, book: Path) -> Iterator[str]:
    [file] = book.glob("searchindex*.js")
    index = file.read_text()
    for page in pages_for_contributors(checkout):
        url = url_in_book(page)
        if f'"{url}#' in index:
            yield f"{page}: the search finds this page for contributors (exclude it in tools/manual/book.toml)"


def guarantee_faults(checkout: Path) -> Iterator[str]:
    """Each guarantee, a heading of the third level, links to a test by its name."""
    page = checkout / GUARANTEES
    for section in page.read_text().split("\n### ")[1:]:
        tests = list(NAMED_TEST.finditer(section))
        if not tests:
            yield f"{GUARANTEES}: '{section.splitlines()[0]}' names no test"
        for test in tests:
            file = page.parent / test["file"]
            definition = rf"#\[(tokio::)?test\b.*\n(\s*#\[.*\n)*\s*(async )?fn {test['name']}\("
            if not (file.is_file() and re.search(definition, file.read_text())):
                yield f"{GUARANTEES}: {test['file']} has no test {test['name']}"


class BuiltPage(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.targets: list[str] = []
        self.feed(file.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.ids.add(value)
            elif value and name in ("href", "src"):
                self.targets.append(value)


def book_faults(book: Path) -> Iterator[str]:
    book = book.resolve()
    pages = {file: BuiltPage(file) for file in sorted(book.rglob("*.html"))}
    if book / "index.html" not in pages:
        yield f"{book}: there is no index.html"
    for file, page in pages.items():
        for target in page.targets:
            url = urlsplit(target)
            if url.scheme:
                continue
            linked = (file.parent / unquote(url.path)).resolve() if url.path else file
            if not (linked.is_relative_to(book) and linked.is_file()):
                yield f"the book's {file.relative_to(book)}: there is no {target}"
            elif url.fragment and linked in pages and unquote(url.fragment) not in pages[linked].ids:
                yield f"the book's {file.relative_to(book)}: there is no anchor {target}"


def main() -> None:
    book = Path(sys.argv[1])
    faults = [
        *summary_faults(CHECKOUT),
        *repository_faults(CHECKOUT),
        *guarantee_faults(CHECKOUT),
        *script_faults(CHECKOUT),
        *book_faults(book),
        *search_faults(CHECKOUT, book),
    ]
    if faults:
        sys.exit("\n".join(f"error: {fault}" for fault in faults))


if __name__ == "__main__":
    main()
