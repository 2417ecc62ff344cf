"""`gossipctl sites`: what joining has brought to all sites that show their figures."""

from __future__ import annotations

import sys
import textwrap
from typing import TYPE_CHECKING

from cli.control.command import Arguments, Commands, shows
from cli.printable import printable
from cli.tables import table
from gossipd.client import Target, call
from gossipd_study.site_figures.sites_in_words import in_words

if TYPE_CHECKING:
    from gossipd.api.comparison import ModelComparison
    from gossipd.api.sites import WordedSiteTable

WIDTH = 100  # of a line of text


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    sites = commands.add(
        "sites", "show what joining has brought to all sites that show their figures", _sites,
        "gossipctl sites", "gossipctl sites --show",
    )  # fmt: skip
    shown = sites.add_mutually_exclusive_group()
    shown.add_argument(
        "--show", action="store_const", const=True, dest="shown",
        help="let all members see what 'compare' has found here, and the scores of a script's runs",
    )  # fmt: skip
    shown.add_argument(
        "--hide", action="store_const", const=False, dest="shown", help="take them back"
    )


def keep(target: Target, answer: ModelComparison) -> None:
    """Let the daemon keep an answer of `gossipctl compare`, for the report and the table of sites.

    Raises ControlError."""
    means = {name.replace(" ", "_"): figure for name, figure in answer["all"].items()}
    result = {name: answer[name] for name in ("figure", "records", "round")} | means
    kept = call(target, "model.compared", {"result": result, "whole": answer})
    if why := kept.get("withheld"):
        print(f"gossipctl: others no longer see your figures: {printable(why)}", file=sys.stderr)


def _sites(target: Target, arguments: Arguments) -> None:
    if arguments.shown is not None:
        answer = call(target, "model.show", {"shown": arguments.shown})
        if scores := answer.get("scores"):
            print(f"gossipctl: {printable(scores)}", file=sys.stderr)
            if not arguments.json and not call(target, "model.sites")["sites"]:
                return  # there is no comparison; `gossipctl job runs` has the scores
    shows("model.sites", sites)(target, arguments)


def sites(answer: WordedSiteTable) -> str:
    """Format the answer of `gossipctl sites`."""
    worded = in_words(answer, is_narrow=True)
    parts = [textwrap.fill(note, WIDTH) for note in [*worded.notes, *worded.hints]]
    if worded.rows:
        parts.insert(0, table([title.upper() for title in worded.head], worded.rows))
    return "\n\n".join(parts)
