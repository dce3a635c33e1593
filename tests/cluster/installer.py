"""tools/install, for scripts in Python."""

import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# A tool that has a directory of its own is in TOOLS/NAME.
TOOLS = ROOT / "target/tools"


def install(*names: str) -> None:
    """Ends the script if that fails. The installer has then printed the reason."""
    if code := subprocess.run([ROOT / "tools/install", *names], stdout=subprocess.DEVNULL, check=False).returncode:
        sys.exit(code)


def entry(name: str) -> dict[str, Any]:
    """What tools/tools.toml says about a tool."""
    return tomllib.loads((ROOT / "tools/tools.toml").read_text())[name]
