"""Prints the table for book.toml that redirects the addresses in moved.toml."""

import posixpath
from collections.abc import Iterator
from pathlib import Path

from pages import CHECKOUT, Link, moves, url_in_book


def fragment(link: Link) -> str:
    return f"#{link.anchor}" if link.anchor else ""


def redirects(checkout: Path) -> Iterator[str]:
    for old, new in moves(checkout).items():
        origin = url_in_book(old.path)
        # The target is relative, because the book also works without a server.
        target = posixpath.relpath(url_in_book(new.path), posixpath.dirname(origin) or ".")
        yield f'"/{origin}{fragment(old)}" = "{target}{fragment(new)}"'


if __name__ == "__main__":
    print("[output.html.redirect]", *redirects(CHECKOUT), sep="\n")
