"""The commands and files that the manual prints."""

import re
import textwrap

from part import require
from runner import ROOT

# A block in a numbered step is indented.
BLOCK = re.compile(r"^ *```\w*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def block(page: str, text: str) -> str:
    """Returns the first code block of the page that contains the text."""
    found = [content for content in BLOCK.findall((ROOT / page).read_text()) if text in content]
    require(found, f"{page} has no code block with `{text}`")
    return textwrap.dedent(found[0])
