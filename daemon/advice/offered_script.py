"""Words what an owner reads before approving an offered script: its text, and what it can reach.

Every line of a file is indented or has a sign before it, so that no file can imitate a heading.
"""

from __future__ import annotations

from difflib import unified_diff
from typing import TYPE_CHECKING

from gossipd.printable import printable
from gossipd.quantities import counted

if TYPE_CHECKING:
    from gossipd.api.approval import OfferedFiles, OfferedScript

CONTEXT_LINES = 3
SCREEN_LINES = 100  # the beginning of a longer text may have left the terminal
RISK = (
    "The leader's script would run on your machine and read your data. It could hide them in its"
    " weights and metrics, which others get. Differential privacy does not prevent that."
)
LATER_RUNS = (
    "Later experiments run this same text with other values in gossipd.config, unasked unless you"
    " have set learner.approve = always. Any other text waits for you again."
)
SANDBOX_LIMITS = (
    "In the sandbox, torch.distributed does not work, a DataLoader gets no workers, and further"
    " processes that the script starts may be unable to use the GPU."
)
THROUGH_DAEMON = "From gossipd it gets this job's settings, status and models, and no other rights."


def whole_text(offered: OfferedFiles) -> list[str]:
    """Return the lines that show all files, the script first."""
    names = sorted(offered["files"], key=lambda name: name != offered["main"])
    return [line for name in names for line in _new_file(name, offered["files"][name])]


def text_to_read(offered: OfferedFiles, before: OfferedFiles | None) -> list[str]:
    """Return the lines that show an offer, or only its changes since the approved one."""
    if before is None or before == offered:
        lines = whole_text(offered)
    else:
        lines = _changed_files(offered, before)
    if len(lines) > SCREEN_LINES:
        lines += [f"These were {len(lines):,} lines. Read them all: gossipctl job code", ""]
    return lines


def _changed_files(offered: OfferedFiles, before: OfferedFiles) -> list[str]:
    lines = ["Changes since the script that you approved (+ and -); all of it: gossipctl job code"]
    lines.append("")
    if before["main"] != offered["main"]:
        lines += [f"{offered['main']} now runs in place of {before['main']}.", ""]
    for name in sorted(before["files"].keys() | offered["files"].keys()):
        old = before["files"].get(name)
        new = offered["files"].get(name)
        if new is None:
            lines += [f"{name} is removed.", ""]
        elif old is None:
            lines += _new_file(name, new, sign="+")
        elif old != new:
            lines += [f"{name}:", *_changes(old, new), ""]
    return lines


def _new_file(name: str, text: str, *, sign: str = " ") -> list[str]:
    lines = text.splitlines()
    heading = f"{name}, {counted(len(lines), 'line')}:"
    return [heading, "", *(f"{sign} {line}" for line in lines), ""]


def _changes(old: str, new: str) -> list[str]:
    # Split at "\n" only, so that each difference of the texts is one of their lines.
    diff = list(unified_diff(old.split("\n"), new.split("\n"), n=CONTEXT_LINES, lineterm=""))
    return [line if line.startswith("@@") else f"{line[0]} {line[1:]}" for line in diff[2:]]


def how_it_runs(script: OfferedScript) -> list[str]:
    """Return the sentences on an offer's command, its packages, and what will not work."""
    lines = [f"It would run as: {printable(script['command'])}"]
    if packages := ", ".join(script["packages"]):
        lines.append(f"It imports {printable(packages)}. gossipd installs nothing.")
    if script["writes"]:
        lines.append(SANDBOX_LIMITS)
    return lines
