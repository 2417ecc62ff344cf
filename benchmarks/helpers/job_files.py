"""Changes to a job file that `gossipd init` has drafted."""

from __future__ import annotations

import re
from pathlib import Path


def set_rounds(file: Path, rounds: int) -> None:
    """Let the job end after so many rounds, whatever its data. With 0, it stays as it is."""
    if rounds:
        text = re.sub(r"^(rounds|passes) = .*\n", "", file.read_text(), flags=re.MULTILINE)
        file.write_text(text.replace("[training]\n", f"[training]\nrounds = {rounds}\n"))
