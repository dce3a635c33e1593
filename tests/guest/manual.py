"""The commands and files that the manual prints."""

from part import require
from runner import ROOT
from transcript import blocks


def block(page: str, text: str) -> str:
    """Returns the first code block of the page that contains the text."""
    found = [each.text for each in blocks(ROOT / page) if text in each.text]
    require(found, f"{page} has no code block with `{text}`")
    return found[0]
