"""The result types of the methods with which sites show each other what they have gained.

Each site compares the joint model with other models on its held-out records. It may then show its
figures to the other sites, except those that rest on too few records.
"""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.comparison import MeanFigure
from gossipd.api.metrics import Interval


class ModelIntervals(TypedDict):
    """The main metric of several models. Null: unknown or withheld."""

    metric: Annotated[str, "its name"]
    is_common: Annotated[
        bool,
        "whether sites may hold out the same records, as when they split one data set; the"
        " sites' mean then has a wider interval",
    ]
    constant: Annotated[Interval | None, "of the constant answer"]
    alone: Annotated[Interval | None, "of a model trained on a site's data alone"]
    last: Annotated[Interval | None, "of the last joint model"]
    at_home: Annotated[Interval | None, "of that model, fine-tuned at the site"]
    gain: Annotated[Interval | None, "the paired difference: last minus alone"]


class SiteIntervals(ModelIntervals):
    """The main metric at one site."""

    groups: Annotated[
        int, "how many groups of held-out records it rests on; a person's records are one group"
    ]


class SitesTotal(ModelIntervals):
    """The mean of the sites' figures, weighted by their held-out records."""

    peers: Annotated[list[str], "the ids of the sites in it"]
    records: Annotated[int, "their held-out records"]
    rounds: Annotated[list[int], "the rounds of the joint models that they compared"]


class SiteResult(TypedDict):
    """The figures that a site shows."""

    figure: Annotated[str, "the metric of `alone`, `together` and `at_home`: accuracy or loss"]
    records: Annotated[int, "its held-out records; 0 for a script that gives only numbers"]
    round: Annotated[int, "the round of the joint model"]
    alone: Annotated[MeanFigure, "of a model trained on its data alone"]
    together: Annotated[MeanFigure | None, "of the joint model"]
    at_home: Annotated[MeanFigure | None, "of that model, fine-tuned at the site"]
    main: NotRequired[
        Annotated[
            SiteIntervals | None,
            "the same models in the task's main metric, such as AUROC, where `together` is"
            " called `last`; earlier releases and scripts that give only numbers have none",
        ]
    ]


class SiteFigures(SiteResult):
    """A site with its figures."""

    peer: Annotated[str, "its member's id"]
    name: Annotated[str, "its name"]
    self: Annotated[bool, "whether it is this site"]
    shown: Annotated[bool, "whether the other members see the figures"]
    too_good: NotRequired[
        Annotated[
            bool,
            "whether the figures are too optimistic, because an earlier release chose its"
            " models on the same held-out records; the sites' mean leaves them out",
        ]
    ]


class SitesInWords(TypedDict):
    """The sites' figures as a table, for people."""

    head: Annotated[list[str], "the columns' titles"]
    rows: Annotated[list[list[str | None]], "the cells; null if unknown"]
    notes: Annotated[list[str], "paragraphs for every reader"]
    hints: Annotated[list[str], "paragraphs for this site's owner"]


class SiteTable(TypedDict, total=False):
    """The figures of this site, and of all others that show theirs."""

    run: Annotated[str, "the run's name"]
    sites: Annotated[list[SiteFigures], "by name"]
    total: Annotated[SitesTotal | None, "null for fewer than two sites"]
    trainers: Annotated[int, "how many members train"]
    withheld: Annotated[str, "why this site's figures cannot be shown, or ''"]


class WordedSiteTable(SiteTable):
    """The sites' figures, also in words."""

    in_words: Annotated[SitesInWords, "a table with notes"]


class KeptComparison(TypedDict):
    """A comparison was stored."""

    run: Annotated[str, "the run's name"]
    withheld: Annotated[str, "why figures that were shown are now taken back, or ''"]


class ShownComparison(TypedDict):
    """Whether the other members see this site's figures."""

    run: Annotated[str, "the run's name"]
    shown: Annotated[bool, "whether they do now"]
    scores: NotRequired[
        Annotated[
            str,
            "in a job for scripts: a text that says whether the other members get this site's"
            " metrics of each run's final model",
        ]
    ]
