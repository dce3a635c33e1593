"""The chart's check of `settings` agrees with the program: it knows the same names, and takes the same values."""

import os
import re
from itertools import zip_longest

from common import CHART, KVORUM, attempt, expect, run
from control_plane import Api
from release import helm

LIST = CHART / "files/settings.yaml"
FORMS = CHART / "files/setting-forms.yaml"
UPDATE = "KVORUM_GENERATE=1 deploy/helm/test/run settings"

# A setting of each form, with values on both sides of its border. The program decides which are right.
SAMPLES: dict[str, list[str]] = {
    "lease-reads": ["true", "False", "t", "0", "yes", "on", "2", ""],
    "requests-max": ["5000", "+5000", " 5000", "-1", "1.5", "5k", "1e6", ""],
    "self-signed-cert-validity": ["2", "2y", "0.5"],
    "quota-bytes": [
        "0",
        "8GiB",
        "1.5GB",
        "900000000B",
        "8Gi",
        "8G",
        "8589934592",
        "8gib",
        "8 GiB",
        "1GiB1B",
        "1PiB",
        "1EiB",
        "8g",
        "800m",
        "8",
        "3.2 GB",
        "",
    ],
    "key-bytes-max": ["4096", "31Ki", "32k", "32KB", "32000", "32001", "32Ki", "31.5 KiB", "0.01M", "1Mi"],
    "history": ["0", "24", "1.5", "24h", "1h30m", "7d", "1w", "24H", "1h30", "24 h", "30 days", "1M", "-1h", ""],
    "log-level": ["debug", "WARN", "3", "warning", "fatal", ""],
    "compat-version": ["3.5.21", "3.5", "v3.5.21", "3.05.21"],
    "log-format": ["text", "json", "JSON", "console"],
    "audit-on-failure": ["continue", "refuse", "stop"],
    "tls-min-version": ["TLS1.3", "tls1.2", "1.3", "TLS1.1"],
}


def check(api: Api) -> None:
    placeholders = _placeholders()
    _check_list(placeholders)
    sampled = {placeholders[name].split("|")[0] for name in SAMPLES}
    forms = set(re.findall(r'^"?([\w.]+)"?:$', FORMS.read_text(), re.MULTILINE))
    expect(sampled == forms, f"{FORMS.name} has the forms {forms}, but the samples have {sampled}")

    # The chart names all faults at once, so one render judges a value of each setting.
    for row in zip_longest(*SAMPLES.values()):
        settings = {name: value for name, value in zip(SAMPLES, row, strict=True) if value is not None}
        faults = helm(api, "template", CHART, values={"settings": settings}).stderr
        for name, value in settings.items():
            program_takes = attempt(KVORUM, "config", f"--{name}={value}").returncode == 0
            verdict = "takes" if program_takes else "refuses"
            is_same = program_takes == (f"settings.{name} " not in faults)
            expect(is_same, f"only the program {verdict} {name}={value!r}: correct {FORMS.name}\n{faults}")

    settings = {"histroy": "24h", "quota-bytes": "$(QUOTA)", "config": "/etc/kvorum.toml"}
    faults = helm(api, "template", CHART, values={"settings": settings}).stderr
    expect(re.findall(r"settings\.([a-z-]+) ", faults) == ["histroy"], f"{settings} gave {faults}")
    print(
        f"    the chart knows {len(placeholders)} settings, and judges {sum(map(len, SAMPLES.values()))} values alike"
    )


def _placeholders() -> dict[str, str]:
    """The flags of `kvorum serve`, each with the placeholder of its value."""
    found = dict(
        re.findall(r"^ {2,6}(?:-\w, )?--([a-z0-9-]+)(?: |\[=)<(.+)>\]?$", run(KVORUM, "serve", "--help"), re.MULTILINE)
    )
    table = re.findall(r"^(?:# )?([a-z0-9-]+) (?:=|is not printed)", run(KVORUM, "config"), re.MULTILINE)
    expect(table and set(table) <= set(found), f"cannot find {set(table) - set(found)} in the help")
    return found


def _check_list(placeholders: dict[str, str]) -> None:
    lines = [f"# The flags of `kvorum serve`, and the placeholders of their values. Generated; to update: {UPDATE}"]
    lines += [f'{name}: "{placeholder}"' for name, placeholder in sorted(placeholders.items())]
    if os.environ.get("KVORUM_GENERATE"):
        LIST.write_text("\n".join(lines) + "\n")
    differences = set(lines) ^ set(LIST.read_text().splitlines())
    expect(not differences, f"{LIST.name} differs from the program in {sorted(differences)}: run {UPDATE}")
