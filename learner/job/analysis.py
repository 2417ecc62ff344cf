"""Works out which table columns a job's section [statistics] uses, and checks that section.

The statistics are Table 1, a regression, and survival curves. An *input* is a column that is not
predicted. The *compared* input defines the arms, and *terms* are the regression's inputs. No numpy.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from gossipd.messages import NO_MESSAGE, Message, Remedy
from learner.job import columns as job_columns
from learner.job.columns import Column
from learner.job.sections.statistics import Statistics
from learner.job.settings import Job
from learner.schema import Problem, SchemaError, suggestion

# The kinds of columns for which statistics can be computed.
KINDS = ("number", "date", "yes/no", "category")
# The most coefficients of a regression. Each of its steps sends and stores MAX_TERMS² numbers.
MAX_TERMS = 200
# The default time step of survival curves divides the time column's spread into at least this many
# steps, so that the days of a long study stay distinct.
TIME_STEPS = 500

Mistake = tuple[str, str, str]  # the key, what is wrong, and what would be right


def without_complete_rows(*, is_secure: bool) -> str:
    """Describe what happens to the regression if every row of a site lacks one of its columns."""
    if is_secure:
        return "your site is left out, and the study may get no regression"
    return "your whole site is left out of the regression"


@dataclass(frozen=True, slots=True)
class Analysis:
    """A job's section [statistics], with the defaults that follow from its `columns`."""

    settings: Statistics
    columns: Mapping[str, Column]
    is_secure: bool = False  # whether the job has secure aggregation
    evaluates: bool = False  # whether it evaluates a model, also on incomplete rows

    @classmethod
    def of(cls, job: Job) -> Analysis:
        """Build the analysis of a job that has its columns. Raises SchemaError."""
        return cls(
            job.statistics,
            job_columns.read(job.data.columns),
            is_secure=job.privacy.secure_aggregation,
            evaluates=job.study.evaluation != "none",
        )

    @property
    def predicted(self) -> list[str]:
        return sorted(name for name, column in self.columns.items() if column.predict)

    @property
    def outcome(self) -> str:
        """The outcome's column. A time to an event has two predicted columns. The outcome is then
        the one with `events`, which says whether the event happened.
        """
        events = [name for name in self.predicted if self.columns[name].events]
        return events[0] if events else self.settings.outcome or self.predicted[0]

    @property
    def time(self) -> str:
        """The column with the time to an event, or ''."""
        if not self.columns[self.outcome].events:
            return ""
        return next(name for name in self.predicted if name != self.outcome)

    @property
    def time_step(self) -> float:
        """The survival curves round times to multiples of this."""
        return self.settings.time_step or self._default_time_step

    @property
    def _default_time_step(self) -> float:
        """The largest power of ten that is at most the time column's spread / TIME_STEPS. For
        example, a spread of 800 days gives a step of 1 day.
        """
        power = math.floor(math.log10(self.columns[self.time].spread / TIME_STEPS))
        return float(f"1e{power}")

    @property
    def allows_exact_times(self) -> bool:
        """Whether the curves may use unrounded times when the threshold for small cells is 1. A
        longer time step than the default shows that the job wants its times rounded anyway.
        """
        return self.time_step <= self._default_time_step

    @property
    def inputs(self) -> list[str]:
        return sorted(
            n for n, column in self.columns.items() if column.kind in KINDS and not column.predict
        )

    @property
    def terms(self) -> list[str]:
        """The columns of the regression that get estimates. The compared column comes first."""
        names = [self.settings.compare, *(self.settings.terms or self.inputs)]
        return [name for name in dict.fromkeys(names) if name and name != self.follow_up]

    def count_coefficients(self, terms: Iterable[str]) -> int:
        """Count a regression's coefficients: one for each numeric column, and one for each listed
        value of a category except the reference value. The sites' tables may have further values.
        """
        return sum(max(1, len(self.listed_values(name)) - 1) for name in terms)

    @property
    def follow_up(self) -> str:
        """The column with each row's exposure (Poisson) or time of entry (Cox), or ''."""
        return self.settings.exposure or self.settings.entry

    @property
    def curves_by(self) -> str:
        """The column with a curve for each value, or ''."""
        return (self.settings.curves_by or self.settings.compare) if self.settings.curves else ""

    @property
    def comparable(self) -> list[str]:
        """The input columns whose values can be treatment arms."""
        dividing = self.dividing
        return [n for n in self.inputs if n in dividing or self.columns[n].kind == "category"]

    def listed_values(self, name: str) -> tuple[str, ...]:
        """Return the classes that the job lists for a column. A compared column of numbers has its
        `levels` instead, which are its few usual numbers.
        """
        column = self.columns[name]
        if name == self.settings.compare and not column.classes:
            return tuple(f"{number:.15g}" for number in column.levels)
        return column.classes

    @property
    def dividing(self) -> list[str]:
        """The input columns that divide the rows into known subgroups, because the job lists their
        values or numeric levels. Each subgroup can have its own survival curve.
        """
        return [n for n in self.inputs if self.columns[n].classes or self.columns[n].levels]

    @property
    def regressions(self) -> tuple[str, ...]:
        """The regressions that suit the outcome."""
        outcome = self.columns[self.outcome]
        if outcome.kind == "number":
            return ("linear", "poisson")
        if self.time:
            return ("cox",)
        return ("logistic",) if len(outcome.classes) == 2 else ()


def check_analysis(job: Job, source: str) -> list[Problem]:
    """Every mistake in `study.evaluation` and [statistics]."""
    mistakes = list(_job_mistakes(job))
    if job.has_statistics and job.data.columns:
        try:
            analysis = Analysis.of(job)
            job_columns.tasks_for(analysis.columns)
        except (SchemaError, ValueError):  # `check_columns` reports them
            pass
        else:
            for key, wrong, hint in _column_mistakes(analysis):
                mistakes.append((f"statistics.{key}", wrong, hint))
    return [Problem(source, *mistake) for mistake in mistakes]


def why_too_many_terms(job: Job) -> Message:
    """Return a warning if the regression of a checked job seems too large; the rest of such a job
    works. This is only a forecast, because the regression drops terms with too few records.
    """
    if job.statistics.regression == "none" or not job.data.columns:
        return NO_MESSAGE
    analysis = Analysis.of(job)
    count = analysis.count_coefficients(analysis.terms)
    if count <= MAX_TERMS:
        return NO_MESSAGE
    text = f"expect no regression: it has {count:,} terms, and the limit is {MAX_TERMS}"
    if count > len(analysis.terms):
        text += " (a category has a term for each value but one)"
    remedy = Remedy(
        "to get one, the job's author must name fewer columns in statistics.terms",
        page="to get one, the founder must plan a study with fewer columns",
    )
    return Message(text, remedy)


def _job_mistakes(job: Job) -> Iterator[Mistake]:
    settings = job.statistics
    evaluates = job.study.evaluation != "none"
    # A study's evaluation and its statistics are both computed from totals.
    asked = {"study.evaluation": evaluates, "statistics": job.has_statistics or settings.script}
    for key in filter(asked.get, asked):
        if job.privacy.active:
            yield key, "exact totals have no noise, so ε would not cover them", "leave it out"
        if len(job.study.sites) < 2:
            yield key, "totals need a roster of two or more sites", "name them in study.sites"
    if job.has_statistics and not (job.data.columns or job.data.attached):
        yield "statistics", "need data.columns", "gossipd init --data FILE --statistics drafts them"
    # `statistics.only` means that the job trains no model.
    if settings.only and not asked["statistics"]:
        yield "statistics.only", "leaves nothing to do", "set table_one, regression or curves"
    # `statistics.script` means that the owners' script computes totals of its own.
    if settings.script and not job.trains_script:
        yield "statistics.script", "needs the owners' script", 'set model.name = "script"'
    if settings.script and job.has_statistics:
        yield "statistics.script", "does not go with built-in statistics", "submit two jobs"
    if settings.script and job.trains and job.gossip.topology != "complete":
        yield "statistics.script", "needs links to all sites", 'set gossip.topology = "complete"'
    if evaluates and (job.trains_script or not job.trains):
        yield "study.evaluation", "needs a model that gossipd trains itself", "leave it out"
    if settings.curves_by and not settings.curves:
        yield "statistics.curves_by", "is for curves", "set statistics.curves = true"
    if settings.compare and not job.has_statistics:
        yield "statistics.compare", "has nothing to compare", "set table_one, regression or curves"
    if settings.exposure:
        yield from _follow_up_mistakes(settings, "statistics.exposure", "poisson")
    if settings.entry:
        yield from _follow_up_mistakes(settings, "statistics.entry", "cox")


def _follow_up_mistakes(settings: Statistics, key: str, regression: str) -> Iterator[Mistake]:
    """Check that a job with the setting `key` asks for nothing but this `regression`."""
    if settings.regression != regression:
        yield key, f"is for {regression} regression", f'set statistics.regression = "{regression}"'
    if not settings.only:
        yield key, "a trained model would take it for an input", "set statistics.only = true"
    if settings.curves:
        yield key, "curves would ignore it", "set statistics.curves = false"


def _column_mistakes(analysis: Analysis) -> Iterator[Mistake]:
    settings = analysis.settings
    if (name := settings.outcome) and name not in analysis.predicted:
        yield "outcome", f"{name!r:.80} is not predicted", suggestion(name, analysis.predicted)
        return
    if settings.regression not in (possible := (*analysis.regressions, "none")):
        yield "regression", f"does not suit {analysis.outcome}", f"take {' or '.join(possible)}"
    for name in sorted(set(settings.terms) - set(analysis.inputs)):
        wrong = f"{name!r:.80} is no input of kind {', '.join(KINDS)}"
        yield "terms", wrong, suggestion(name, analysis.inputs)
    if (name := settings.compare) and name not in analysis.comparable:
        wrong = f"{name!r:.80} is no input with a few values"
        yield "compare", wrong, suggestion(name, analysis.comparable)
    numbers = [name for name in analysis.inputs if analysis.columns[name].kind == "number"]
    for key, name in (("exposure", settings.exposure), ("entry", settings.entry)):
        if name and name not in numbers:
            yield key, f"{name!r:.80} is no numeric input", suggestion(name, numbers)
        elif name and name == settings.compare:
            yield key, f"{name!r:.80} is compared", "name another column"
    for name, value in settings.references.items():
        values = analysis.listed_values(name) if name in analysis.columns else ()
        if not values:
            yield "references", f"{name!r:.80} is no category", "leave it out"
        elif value not in values:
            wrong = f"{value!r:.80} is no value of {name}"
            yield "references", wrong, suggestion(str(value), values)
    if settings.curves and not analysis.time:
        yield "curves", "need a time to an event", "draft the job with --time"
    if (name := settings.curves_by) and name not in analysis.dividing:
        wrong = f"{name!r:.80} is no input with listed values"
        yield "curves_by", wrong, suggestion(name, analysis.dividing)
