"""What a training script's owner reads in the script's terminal."""

from __future__ import annotations

import sys


def say(text: str) -> None:
    """Print a line for the script's owner to standard error."""
    print(f"gossipd: {text}", file=sys.stderr, flush=True)
