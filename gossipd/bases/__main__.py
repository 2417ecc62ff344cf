"""Pin or take a base in a process of its own, for programs that import neither torch nor the hub's
client. It prints one line of JSON: {"pinned": …}, {"folder": …}, or {"error": …} with its
shorter "reason".

    python -m gossipd.bases pin NAME_OR_FOLDER [--bases-dir BASES_DIR]
    python -m gossipd.bases take BASES_DIR PIN_AS_JSON [--source FOLDER]... [--download]
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from typing import Any

from gossipd.bases.pin import Base, BaseError
from gossipd.bases.pinning import pin
from gossipd.bases.storage import take


def main(words: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m gossipd.bases")
    commands = parser.add_subparsers(dest="command", required=True)
    pinning, taking = commands.add_parser("pin"), commands.add_parser("take")
    pinning.add_argument("base")
    pinning.add_argument("--bases-dir", type=Path)
    taking.add_argument("bases_dir", type=Path)
    taking.add_argument("pin", type=json.loads)
    taking.add_argument("--source", type=Path, action="append", default=[])
    taking.add_argument("--download", action="store_true")
    given = parser.parse_args(words)

    def say(text: str) -> None:
        print(text, file=sys.stderr, flush=True)

    answer: dict[str, Any]
    try:
        if given.command == "pin":
            answer = {"pinned": pin(given.base, bases_dir=given.bases_dir, say=say).as_table()}
        else:
            base = Base.read(given.pin)
            folder = take(given.bases_dir, base, given.source, may_download=given.download, say=say)
            answer = {"folder": str(folder)}
    except (BaseError, OSError) as error:
        answer = {"error": str(error), "reason": str(error.__cause__ or error)}
    print(json.dumps(answer))
    return int("error" in answer)


if __name__ == "__main__":
    sys.exit(main())
