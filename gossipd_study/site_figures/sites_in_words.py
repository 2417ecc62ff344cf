"""Words an answer of model.sites as a table with notes, for the terminal, the page and the report.

It also takes the answers of earlier releases, which have fewer keys.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.tasks.metrics import form_of, is_larger_better, shown, title_of

if TYPE_CHECKING:
    from gossipd.api.comparison import MeanFigure
    from gossipd.api.metrics import Interval
    from gossipd.api.sites import ModelIntervals, SiteFigures, SitesTotal, SiteTable


Cell = str | None
MODELS = (
    "Each site on its own held-out records, with 95 % intervals. Constant: the same answer for"
    " every record. Alone: trained on the site's data only. {joint}. At home:"
    " that model, fine-tuned at the site."
)
NO_GAIN = (
    "A site has no difference if nobody has trained with it, or if its model alone had too little"
    " time, so that its figure may be too low: gossipctl compare --limit SECONDS gives it more."
)
TOO_GOOD = (
    "* From an earlier version of gossipd, which shows the best of many models on the records that"
    " chose it. These figures are too good, and are not in the total."
)


@dataclass(frozen=True, slots=True)
class Worded:
    """A table, and the paragraphs below it."""

    head: tuple[str, ...]
    rows: list[list[Cell]]  # a cell is None if it is not known
    notes: list[str]  # for every reader
    hints: list[str]  # for the owner


def in_words(
    answer: SiteTable,
    *,
    is_narrow: bool = False,
    own: str = "this peer",
    is_report: bool = False,
) -> Worded:
    """Build the table of all sites, with `own` beside this one's name.

    If it `is_narrow`, only the last model and its gain have intervals. A report calls the last
    model "joint"."""
    joint = "joint" if is_report else "last"
    meaning = "Joint: the joint model" if is_report else "Last: the last joint model"
    models = ("constant", "alone", joint, "at home", f"{joint} − alone")
    head = ("site", "records", "round", "figure", *models)
    sites = answer["sites"]
    total = answer.get("total")
    rows = [_row(site, own, is_narrow=is_narrow) for site in sites]
    notes = [MODELS.format(joint=meaning)] if sites else []
    if total:
        cells = _cells(total, is_narrow=is_narrow)
        rows.append([f"total of {len(total['peers'])} sites", str(total["records"]), None, *cells])
        notes += [_gain(total), _meaning(total, answer)]
    elif len(sites) > 1:
        notes.append("There is no total: it needs two sites that show a gain with its interval.")
    if any((main := site.get("main")) and not main["gain"] for site in sites):
        notes.append(NO_GAIN)
    if any(map(_is_too_good, sites)):
        notes.append(TOO_GOOD)
    return Worded(head, rows, notes, _hints(answer))


def _hints(answer: SiteTable) -> list[str]:
    if why := answer.get("withheld"):
        return [f"Others see nothing of yours: {why}"]
    if not answer["sites"]:
        return ["No site shows figures of this job yet. To find yours: gossipctl compare"]
    if all(site.get("shown", True) for site in answer["sites"]):
        return []
    return ["Only you see your figures. To show them to all: gossipctl sites --show"]


def estimate(metric: str, interval: Interval | None, unit: str = "") -> Cell:
    """A figure with its interval, if it has one: '0.874 (0.790 to 0.930)'."""
    if interval is None:
        return None
    value = shown(metric, interval["value"], unit)
    low = interval.get("low")
    high = interval.get("high")
    if low is None or high is None or low == high:
        return value
    ends = [shown(metric, end).removesuffix(" %") for end in (low, high)]
    return f"{value} ({' to '.join(ends)})"


def difference(metric: str, interval: Interval | None, unit: str = "") -> Cell:
    """Format a difference like `estimate`, with a sign. That of two percentages is in points."""
    if interval is None or (text := estimate(metric, interval, unit)) is None:
        return None
    text = text.replace(" %", " points") if form_of(metric) == "percent" else text
    return text if text.startswith("-") else f"+{text}"


def _is_too_good(site: SiteFigures) -> bool:
    return bool(site.get("too_good", site["records"]))


def _row(site: SiteFigures, own: str, *, is_narrow: bool) -> list[Cell]:
    name = site["name"]
    if site["self"]:
        name += f" ({own})"
    if _is_too_good(site):
        name += " *"
    start = [name, str(site["records"]) if site["records"] else None, str(site["round"])]
    if main := site.get("main"):
        return [*start, *_cells(main, is_narrow=is_narrow)]
    models = (site.get("alone"), site.get("together"), site.get("at_home"))
    means = (_mean(site["figure"], model) for model in models)
    return [*start, site["figure"], None, *means, None]


def _cells(main: ModelIntervals, *, is_narrow: bool) -> list[Cell]:
    metric = main["metric"]
    cells = []
    for model in ("constant", "alone", "last", "at_home"):
        interval = main[model]
        if interval is not None and is_narrow and model != "last":
            interval = {"value": interval["value"], "low": None, "high": None}
        cells.append(estimate(metric, interval))
    return [title_of(metric), *cells, difference(metric, main["gain"])]


def _mean(figure: str, site_mean: MeanFigure | None) -> Cell:
    """A mean with half of its interval, as earlier releases and scripts give it."""
    if site_mean is None:
        return None
    mean = site_mean["mean"]
    error = site_mean.get("error")
    if figure == "accuracy":
        return f"{100 * mean:.1f}" + ("" if error is None else f" ± {100 * error:.1f}") + " %"
    return f"{mean:.4g}" + ("" if error is None else f" ± {error:.2g}")


def _gain(total: SitesTotal) -> str:
    """What the total says about joining."""
    metric = total["metric"]
    gain = total["gain"]
    if (
        gain is None
        or gain["low"] is None
        or gain["high"] is None
        or gain["low"] <= 0 <= gain["high"]
    ):
        verdict = "shows no clear difference between the last joint model and training alone"
    elif (gain["low"] > 0) == is_larger_better(metric):
        verdict = "is better for the last joint model than for training alone"
    else:
        verdict = "is worse for the last joint model than for training alone"
    return f"The total {verdict}: {title_of(metric)} {difference(metric, gain)}."


def _meaning(total: SitesTotal, answer: SiteTable) -> str:
    """What the total is, and whom it covers."""
    title = title_of(total["metric"])
    counted = len(total["peers"])
    rounds = total["rounds"]
    text = f"It is the mean of the sites' {title}, weighted by their held-out records"
    if total["metric"] not in ("accuracy", "loss"):
        text += f", and not the {title} of all records pooled"
    left_out = [site["name"] for site in answer["sites"] if site["peer"] not in total["peers"]]
    everyone = max(answer.get("trainers") or 0, len(answer["sites"]))
    text += f". It covers {counted} of {everyone} sites"
    if left_out:
        text += f" (not {', '.join(left_out)})"
    text += ", and says nothing about the others." if counted < everyone else "."
    if total["is_common"]:
        text += " Sites that split one data set hold out the same records, which count once."
    if len(rounds) > 1:
        text += f" The sites compared the joint models of rounds {rounds[0]} to {rounds[-1]}."
    return text
