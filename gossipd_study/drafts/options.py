"""What a founder asks of a draft: the flags of `gossipd init`, or the form of the page."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from gossipd.messages import Message
from gossipd.tasks.withholding import MIN_RECORDS
from gossipd_study.choices import AnalysisPlan, Choices
from learner.job.columns import OwnTable

# Special values of --base.
DEFAULT_BASE = ""
NO_BASE = "none"

# Shows the founder a note at once, because a download may follow that takes minutes.
Notify = Callable[[Message], None]


@dataclass(frozen=True, slots=True)
class DraftOptions:
    """Everything that decides a drafted job, apart from the data themselves."""

    source: str
    """The data, as csv:PATH or folder:PATH."""
    predict: Sequence[str]
    """The columns of a table that the model is to predict."""
    kind: str
    """Their kind, number or category; '' to infer it from the cells."""
    own: OwnTable
    """How the founder's table is written, such as its codes for missing values."""
    owners: int
    """The minimum of owners that must be online for training (`training.min_peers`)."""
    least: int = MIN_RECORDS
    """The threshold for small cells, which holds for each figure in the job."""
    rows: int = 0
    """The records of all owners together; 0 if that is not known."""
    time: str = ""
    """The column with the time until an event. `predict` then says whether it happened."""
    events: Sequence[str] = ()
    """The values of the predicted column which mean that the event has happened."""
    classes: Sequence[str] = ()
    """Classes that other owners may have, or that the founder confirms."""
    choices: Choices = field(default_factory=Choices)
    """The kinds that the founder has chosen for columns, and how a time to an event is read."""
    base: str = NO_BASE
    """A name, a folder, DEFAULT_BASE or NO_BASE. It may be downloaded."""
    secure_aggregation: bool = False
    sites: Sequence[str] = ()
    """The names of all sites of a study."""
    epsilon: float = 0.0
    """The ε of differential privacy; 0 for none."""
    statistics: bool = False
    """Whether the study computes Table 1, a regression and survival curves."""
    trains: bool = True
    """False for a study with statistics and no model."""
    closed: bool = False
    """Whether only the `sites` train and get models and totals (`study.closed`)."""
    plan: AnalysisPlan = field(default_factory=AnalysisPlan)
    """What the `statistics` are to answer."""

    @property
    def path(self) -> str:
        """The file or folder of the `source`."""
        return self.source.partition(":")[2]

    @property
    def is_study(self) -> bool:
        """Whether the job is a study. The page drafts its columns before it knows the sites."""
        return bool(self.sites) or self.closed

    @property
    def has_statistics(self) -> bool:
        """Whether statistics are drafted. Differential privacy would not cover them."""
        return self.statistics and not self.epsilon

    @property
    def all_owners(self) -> int:
        """How many owners are expected to take part."""
        return len(self.sites) or self.owners
