"""The pages of the manual in a checkout: their links, and where each file goes in the book.

Paths are relative to the checkout, with forward slashes.
"""

import posixpath
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
SUMMARY = "docs/SUMMARY.md"
PICTURES = (".png", ".svg")

# Code comes first, so that what looks like a link inside it is passed over.
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|\]\((?P<target>[^)\s]+)\)", re.MULTILINE | re.DOTALL)
SCHEME = re.compile(r"[a-z]+:")


@dataclass(frozen=True)
class Link:
    path: str
    anchor: str
    """Without the `#`; empty for a link to the whole file."""


def resolve(page: str, target: str) -> Link:
    path, _, anchor = target.partition("#")
    return Link(posixpath.normpath(posixpath.join(posixpath.dirname(page), path)) if path else page, anchor)


def local_target(match: re.Match[str]) -> str | None:
    target = match["target"]
    return target if target and not SCHEME.match(target) else None


def links(page: str, text: str) -> list[Link]:
    """The links and pictures of a page that stay in the checkout."""
    return [resolve(page, target) for match in CODE_OR_LINK.finditer(text) if (target := local_target(match))]


def replace_links(page: str, text: str, new_target: Callable[[Link], str]) -> str:
    def replace(match: re.Match[str]) -> str:
        target = local_target(match)
        return f"]({new_target(resolve(page, target))})" if target else match[0]

    return CODE_OR_LINK.sub(replace, text)


def chapters(checkout: Path) -> list[str]:
    return [link.path for link in links(SUMMARY, (checkout / SUMMARY).read_text())]


def url_in_book(page: str) -> str:
    return place_in_book(page, is_chapter=True).removesuffix(".md") + ".html"


def place_in_book(path: str, is_chapter: bool) -> str:
    """The folder `docs` is the root of the book. Files from elsewhere in the checkout go below `repository`."""
    place = path.removeprefix("docs/") if path.startswith("docs/") else f"repository/{path}"
    if is_chapter:
        return re.sub(r"\bREADME\.md$", "index.md", place)
    # With this ending, a browser shows a source file instead of saving it.
    return place if place.endswith(PICTURES) else f"{place}.txt"
