"""What a training script's owner reads in the script's terminal."""

from __future__ import annotations

import sys


def say(text: str) -> None:
    """Tell the user of the script."""
    print(f"gossipd: {text}", file=sys.stderr, flush=True)
