"""The command `gossipctl landscape`, which draws the loss around this peer's and nearby models.

The daemon supplies its own and its neighbours' models, and a child process evaluates and draws
them.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cli.control.command import Arguments, Commands, present
from cli.tables import size
from cli.transfers import gather_models
from cli.whole_files import written
from gossipd.client import MAX_TIMEOUT_S, USAGE, ControlError, Target


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    landscape = commands.add(
        "landscape", "draw the loss around this peer's model and its neighbours'", _landscape,
        "gossipctl landscape landscape.png",
    )  # fmt: skip
    landscape.add_argument("file", type=Path, help="the picture (.png, .pdf or .svg)")
    landscape.add_argument(
        "--moments", type=int, default=4, help="rounds of this peer to show (default: 4)"
    )


def _landscape(target: Target, arguments: Arguments) -> None:
    present(
        lambda: _draw(target, arguments.file, arguments.moments), landscape, arguments,
        doing="drawing",
    )  # fmt: skip


def _draw(target: Target, picture: Path, moments: int) -> dict[str, Any]:
    """Write the picture. `moments` is the number of this peer's rounds whose models it shows.

    Returns what was drawn, and its cost in bytes and time. Raises ControlError.
    """
    import tempfile  # imported here: few commands need it

    from cli.programs import ask_about
    from learner.questions import DrawLandscape

    patient = target._replace(timeout_s=MAX_TIMEOUT_S)
    with tempfile.TemporaryDirectory(prefix="gossipctl-") as folder:
        gathered = gather_models(patient, Path(folder), moments=moments)
        drawn = Path(folder, f"picture{picture.suffix}")
        drawing = ask_about(Path(folder), DrawLandscape(folder, str(drawn)))
        try:
            with written(picture) as file:
                file.write(drawn.read_bytes())
        except OSError as error:
            raise ControlError(USAGE, f"cannot write {picture}: {error.strerror}") from None
    return {"file": str(picture), **gathered, "drawing": drawing}


def landscape(answer: dict[str, Any]) -> str:
    """Format the result of `_draw`."""
    drawing = answer["drawing"]
    names = ", ".join(answer["neighbours"])
    return (
        f"{answer['file']}: this peer in {len(answer['own'])} rounds, and {names}\n"
        f"cost: {size(answer['fetched_bytes'])} from neighbours, {drawing['points']} evaluations in"
        f" {drawing['seconds']:.0f} s at low priority"
    )
