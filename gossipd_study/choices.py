"""What the founder tells `gossipd init` or the page about a new job. No numpy."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

MIN_EPSILON = 0.1  # a smaller ε affords only a few steps
MAX_EPSILON = 100.0
CODES = "codes"  # a category with `exact`
CHECKBOX = "checkbox"  # a yes/no in which an empty cell is no
GROUP = "group"  # the id of a patient's rows
KINDS = ("number", "date", "category", CODES, "text", "left out")  # as steps.state lists them
CHOSEN_KINDS = (*KINDS, CHECKBOX, GROUP)  # all that a founder can choose
CATEGORIES = ("category", CODES)  # the kinds whose values a founder can list
NO_COLUMN = "none"  # the answer that no column has a role; '' leaves the question open


@dataclass(frozen=True, slots=True)
class Choices:
    """The flags --column (`kinds`, by column), --censored-at, --since and --no-censoring."""

    kinds: Mapping[str, str] = field(default_factory=dict)
    censored_at: str = ""
    since: str = ""
    no_censoring: bool = False


@dataclass(frozen=True, slots=True)
class AnalysisPlan:
    """What a study's statistics are to answer. Most fields are settings of [statistics]."""

    compare: str = ""
    arms: Sequence[str] = ()  # values of `compare` that only other sites may have
    references: Mapping[str, str] = field(default_factory=dict)
    adjust: Sequence[str] = ()  # the other terms; without any, the draft chooses
    exposure: str = ""
    entry: str = ""
    regression: str = ""  # of a number: linear or poisson
    least_records: int = 0
    # The values that the job is to list, in their order, by category. This needs no statistics.
    values: Mapping[str, Sequence[str]] = field(default_factory=dict)

    @property
    def columns(self) -> list[str]:
        """The columns that have a role in the statistics."""
        names = (self.compare, self.exposure, self.entry, *self.adjust, *self.references)
        return [name for name in names if name not in ("", NO_COLUMN)]

    @property
    def at_risk(self) -> dict[str, str]:
        """The settings `exposure` and `entry`, as far as they name a column."""
        settings = {"exposure": self.exposure, "entry": self.entry}
        return {key: name for key, name in settings.items() if name not in ("", NO_COLUMN)}

    @property
    def allows_model(self) -> bool:
        """Whether a trained model and curves are possible: they know no exposure or entry."""
        return not self.at_risk


def sites_needed(count: int, *, is_secure: bool) -> int:
    """Return how many sites a study needs to go on training, unless the founder says otherwise."""
    return count if is_secure else count // 2 + 1
