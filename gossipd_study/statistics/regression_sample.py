"""Decides which rows, terms and sites enter a regression, and whether it is safe to fit it.

Fitting reveals sums over the complete rows to all sites. So it is refused, with NotEstimable, if
these sums would be about too few patients, or would expose a site that must be protected. All
decisions rest on totals, so all sites decide alike.

No note or refusal names a site because of its outcomes, except beside 0.3.0, whose totals have a
flag for each site.
"""

from __future__ import annotations

import copy
from dataclasses import replace

import numpy as np

from gossipd.messages import Message, Remedy
from gossipd_study.answer.follow_up import likely_follow_up
from gossipd_study.answer.statistics import RegressionFit
from gossipd_study.statistics import design
from gossipd_study.statistics.computation import Computation, Group, total_of_counts
from gossipd_study.statistics.disclosure import MIN_MASKED_SITES, exposed
from gossipd_study.statistics.figures import is_small
from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.newton import NotEstimable
from gossipd_study.statistics.regression_checks import Checked, too_few_outcomes
from gossipd_study.statistics.rows import Mask, Rows
from gossipd_study.statistics.small_sites import gather_flags, informative_rows, outcome_cells
from gossipd_study.statistics.summaries import Moments
from learner.job.analysis import MAX_TERMS, Analysis

# The complete rows that a site needs for each coefficient if at most two sites contribute, because
# the totals then show each site's sums. The value is DataSHIELD's default.
ROWS_PER_TERM = 3
FEWER_TERMS = Remedy("name fewer statistics.terms", page="plan a study with fewer columns")
NO_COMPLETE_ROWS = "every record there lacks one of its columns, as when one was not measured"
NO_CONTRIBUTORS = "no site has complete rows with different outcomes"


class Sample:
    """The data of one regression. `select` narrows `rows`, and fills in the other attributes."""

    def __init__(
        self, checked: Checked, analysis: Analysis, group: Group, notes: list[Message]
    ) -> None:
        """`group.least_records` must be the same at all sites. Warnings are appended to `notes`."""
        rows = checked.rows
        self._checked = checked
        self.rows = rows  # of this site
        self.complete = rows  # the same, but also if this site is idle (see `small_sites`)
        self.sharing = checked.sharing  # the sites that share an intercept
        self.analysis = analysis
        self.group = group
        self.notes = notes
        self.patients = 0  # with complete rows, at all sites
        self.terms: list[design.Regressor] = []
        self.fitted_columns: set[str] = set()  # those of the terms that the fit has not dropped
        self.site_intercepts = 0  # how many sites have an intercept of their own
        self.shown_sites: list[int] = []  # the indices of the sites whose effects are published
        self._min_records = group.least_records
        self._is_small_site = rows.patients < group.least_records

        settings = analysis.settings
        outcome = analysis.outcome
        event = ""
        if settings.regression == "logistic":
            outcome += f"={rows.variables[outcome].levels[1]}"  # level 1 is the event
            event = outcome
        elif settings.regression == "cox":
            event = f"{outcome}={' or '.join(analysis.columns[outcome].events)}"
        site_effects = settings.regression != "cox" and self.sharing != group.sites
        # What the results say about the regression, also if it fails halfway.
        self.fit = RegressionFit(
            kind=settings.regression,
            outcome=outcome,
            records=0,
            left_out=0,
            site_effects=site_effects,
            errors="robust" if settings.robust_errors else "model",
            event=event,
            time=analysis.time,
            entry=settings.entry,
            exposure=settings.exposure,
            likely_follow_up=_likely_follow_up(analysis),
            shared_intercept=list(self.sharing) if site_effects else [],
        )

    @property
    def y(self) -> Floats:
        """The outcomes of this site's rows."""
        return self.rows.variables[self.analysis.outcome].values

    @property
    def has_shared_intercept(self) -> bool:
        """Whether any sites share an intercept, which is then the first coefficient."""
        return bool(self.sharing)

    @property
    def shares_intercept(self) -> bool:
        """Whether this site is one of them."""
        return self.group.sites[self.group.own] in self.sharing

    @property
    def _informative_rows(self) -> Rows:
        return informative_rows(self.rows, self.analysis, shares_intercept=self.shares_intercept)

    def crude(self) -> Sample:
        """Return the selected sample with only the arms as terms. Cox's stays stratified."""
        crude = copy.copy(self)
        crude.terms = [term for term in self.terms if term.column == self.analysis.settings.compare]
        crude.fit = replace(self.fit, site_effects=False, is_firth=False, not_estimated={})
        crude.notes = []
        crude.site_intercepts = 0
        crude.shown_sites = []
        if self.fit.kind != "cox":
            crude.rows = self.complete
            crude.sharing = self.group.sites
        return crude

    def select(self) -> Computation[Moments]:
        """Select rows, terms and sites, and return the outcome's moments. Raises NotEstimable."""
        analysis = self.analysis
        not_estimated = self.fit.not_estimated
        checked = self._checked
        names = [*analysis.terms, analysis.outcome]
        scaled = self.rows
        if self.group.checks_parts:
            not_estimated.update(checked.not_estimated)
            self.notes += checked.notes
            if checked.refusal:
                yield from self._keep_complete_rows(checked.columns)
                raise NotEstimable(checked.refusal)
            names = [*checked.columns, analysis.outcome]
            scaled = self._rows_for_scales()
        columns = yield from design.usable_columns(scaled, names, self._min_records, not_estimated)
        outcome = columns.pop(analysis.outcome, None)
        if outcome is None:
            raise NotEstimable(Message("the outcome has numbers too large to total", "check them"))

        required = checked.columns if self.group.checks_parts else list(columns)
        yield from self._keep_complete_rows(required)
        if not checked.hides_dropouts:
            yield from self._check_dropouts(drops_out=len(self.rows) == 0)
        if columns:
            rows = self._informative_rows if self.group.checks_parts else self.rows
            self.terms = yield from design.regressors(
                rows, columns, checked.references, self._min_records, not_estimated, self.notes
            )
        if not outcome.deviation and self.fit.kind != "cox":
            raise NotEstimable("all rows have the same outcome")
        if not self.terms and self.group.checks_parts and checked.not_estimated:
            problem = "none of its columns can be used"
            raise NotEstimable(Message(problem, "it needs more records, sites or columns"))
        if not 0 < len(self.terms) <= MAX_TERMS:
            problem = f"it has {len(self.terms)} terms, not 1 to {MAX_TERMS}"
            remedy = Remedy("change statistics.terms", page="plan a study with other columns")
            raise NotEstimable(Message(problem, remedy))
        if self.fit.kind != "linear":
            yield from self._count_events()
        if self.group.checks_parts:
            yield from self._choose_sites()
        else:
            yield from self._choose_sites_by_name()
        self.complete = self.rows
        self.rows = self._informative_rows
        return outcome

    def _rows_for_scales(self) -> Rows:
        """Return the rows of Table 1, whose means and deviations standardise the columns.

        Categories need no scale, and the sums of their indices would give counts, so they are 0."""
        checked = self._checked
        rows = self.rows.only(checked.is_complete) if checked.only_complete else self.rows
        variables = dict(rows.variables)
        for name in checked.columns:
            if variables[name].levels:
                variables[name] = replace(variables[name], values=np.zeros(len(rows)))
        return replace(rows, variables=variables)

    def _keep_complete_rows(self, columns: list[str]) -> Computation[None]:
        """Drop the incomplete rows, and check that enough remain at all sites together."""
        is_incomplete = ~(self.rows.have_values(columns) & self._checked.is_eligible)
        has_negative_count = self.fit.kind == "poisson" and (self.y < 0).any()
        self.rows = self.rows.only(~is_incomplete)

        total = yield np.array(
            [len(self.rows), self.rows.patients, is_incomplete.sum(), has_negative_count]
        )
        records, self.patients, left_out, sites_with_negative_count = total.tolist()
        errors = "clustered" if self.patients < records else self.fit.errors
        self.fit = replace(self.fit, records=records, left_out=left_out, errors=errors)
        needed = max(2, self._min_records)
        if self.patients < needed:
            raise NotEstimable(Message(f"under {needed} records have all its columns", FEWER_TERMS))
        if sites_with_negative_count:
            remedy = Remedy(
                'set statistics.regression = "linear"', page="each site should check its outcomes"
            )
            raise NotEstimable(Message("a count is negative", remedy))

    def _count_events(self) -> Computation[None]:
        """Check that enough patients have the event: the gradient has sums over only them."""
        has_event = (self.y > 0).astype(np.int64)
        row_counts, patients = yield from total_of_counts(self.rows.count_by_cell(has_event, 2))
        without_event, with_event = patients.tolist()
        limit = self._min_records
        if with_event < limit or (self.fit.kind == "logistic" and without_event < limit):
            verb = "have" if with_event < limit else "lack"
            problem = f"under {limit} complete records {verb} the event"
            raise NotEstimable(Message(problem, "it needs more"))
        # Publish the number of events only if no small count follows from it. Table 1 has the
        # events of all rows, so subtraction gives those of the incomplete rows.
        would_expose_few = 0 < without_event < limit or 0 < self.fit.left_out < limit
        (is_rest_exposed,) = yield from exposed(
            [[self.rows.patients_among(self.y == 0)]], self.group
        )
        if is_rest_exposed or self._checked.exposes_incomplete:
            would_expose_few = True
        if self.fit.kind != "poisson" and not would_expose_few:
            self.fit = replace(self.fit, events=int(row_counts[1]))

    def _check_dropouts(self, *, drops_out: bool) -> Computation[None]:
        """Refuse to go on if a protected site drops out; `drops_out` says whether this site does.

        Earlier totals had that site's rows, so their difference from later ones would show its
        sums. Small sites are protected, and with secure aggregation all sites are."""
        is_secure = self.analysis.is_secure
        is_protected = self._is_small_site or is_secure
        (is_exposed,) = yield from gather_flags(self.group, drops_out and is_protected)
        if not is_exposed.any():
            return
        problem = f"totals without {' and '.join(self._names(is_exposed))} would reveal sums"
        remedy_middle = "if a column is missing there, or repeat the study"
        remedy = Remedy(
            f"{FEWER_TERMS.terminal} {remedy_middle} --without that site",
            page=f"{FEWER_TERMS.page} {remedy_middle} without that site",
        )
        if is_secure:
            raise NotEstimable(Message(f"{problem} that secure aggregation protects", remedy))
        raise NotEstimable(
            Message(
                f"{problem} that share.least_records protects",
                remedy,
                page=f"{problem} of too few records",
            )
        )

    def _choose_sites(self) -> Computation[None]:
        """Check that the sites which add information are enough, and choose the effects to show.

        Whatever depends on a site's outcomes is only counted over the sites."""
        has_rows, has_enough_rows = yield from gather_flags(
            self.group, len(self.rows) > 0, len(self.rows) >= self._rows_needed
        )
        self._note_unused_sites(~has_rows, NO_COMPLETE_ROWS)
        contributes = len(self._informative_rows) > 0
        is_idle = len(self.rows) > 0 and not contributes
        own_flags = [
            contributes,
            contributes and len(self.rows) < self._rows_needed,
            is_idle and self.rows.patients < self._min_records,
            self.fit.site_effects and (is_idle or self._has_few_of_an_outcome),
        ]
        total = yield np.array(own_flags, np.int64)
        contributors, short_sites, small_idle_sites, hidden_effects = total.tolist()
        idle_sites = int(has_rows.sum()) - contributors

        is_masked = contributors >= MIN_MASKED_SITES
        if small_idle_sites and not is_masked:
            raise NotEstimable(too_few_outcomes(self.group))
        if not contributors:
            raise NotEstimable(NO_CONTRIBUTORS)
        if idle_sites and self.analysis.is_secure and not is_masked:
            problem = "its totals would reveal a site's sums that secure aggregation protects"
            raise NotEstimable(Message(problem, "it needs different outcomes at three sites"))
        if short_sites and not is_masked:
            raise self._too_short(has_rows & ~has_enough_rows)
        if idle_sites > small_idle_sites:
            text = "The regression learns nothing from a site whose rows all have the same outcome."
            self.notes.append(Message(text))

        if self.sharing == self.group.sites and self.analysis.settings.site_effects:
            text = "The regression is coarser: too few sites can have an intercept of their own, so"
            self.notes.append(Message(f"{text} it is not adjusted for the site."))
        if not self.fit.site_effects:
            return
        self.site_intercepts = contributors - len(self.sharing)
        if self.sharing:
            for name in self._names(has_rows):
                self.fit.not_estimated[f"site={name}"] = "small sites share an intercept"
            return
        if not hidden_effects:
            self.shown_sites = np.flatnonzero(has_rows).tolist()
            return
        # A single gap would name the site, and its outcomes would follow from the others' effects.
        reason = f"withheld for all sites: one could tell of under {self._min_records} records"
        for name in self._names(has_rows):
            self.fit.not_estimated[f"site={name}"] = reason

    @property
    def _rows_needed(self) -> int:
        """The complete rows that a site needs if its sums are not masked."""
        coefficient_count = len(self.terms) if self.fit.kind == "cox" else len(self.terms) + 1
        return ROWS_PER_TERM * coefficient_count

    @property
    def _has_few_of_an_outcome(self) -> bool:
        """Whether this site's intercept would state the outcomes of too few patients."""
        cells = np.array(outcome_cells(self.rows, self.analysis))
        return bool(is_small(cells, self._min_records).any())

    def _too_short(self, sites: Mask) -> NotEstimable:
        """Return the refusal for sites that have too few rows for so many terms."""
        problem = (
            "with rows of fewer than three sites, the totals show each site's sums. Each then"
            f" needs {max(self._rows_needed, self._min_records)} complete rows (at least"
            f" {ROWS_PER_TERM} for each term), and there are fewer at"
            f" {' and '.join(self._names(sites))}"
        )
        return NotEstimable(Message(problem, FEWER_TERMS))

    def _choose_sites_by_name(self) -> Computation[None]:
        """Choose the sites with the totals of 0.3.0, which have flags for each site.

        A site with few patients of an outcome says that it has too few patients. Then 0.3.0 too
        withholds its effect, and refuses sums to which only two sites contribute."""
        has_rows, contributes, has_enough_rows, has_enough_patients = yield from gather_flags(
            self.group,
            len(self.rows) > 0,
            len(self._informative_rows) > 0,
            len(self.rows) >= self._rows_needed,
            self.rows.patients >= self._min_records and not self._has_few_of_an_outcome,
        )
        self._note_unused_sites(~has_rows, NO_COMPLETE_ROWS)
        self._note_unused_sites(has_rows & ~contributes, "all complete rows have the same outcome")
        if not contributes.any():
            raise NotEstimable(NO_CONTRIBUTORS)
        drops_out = not contributes[self.group.own]
        if not contributes.all():
            yield from self._check_dropouts(drops_out=drops_out)

        if contributes.sum() < MIN_MASKED_SITES:
            if (contributes & ~has_enough_rows).any():
                raise self._too_short(contributes & ~has_enough_rows)
            if (contributes & ~has_enough_patients).any():
                raise NotEstimable(too_few_outcomes(self.group))

        if self.fit.site_effects:
            self.site_intercepts = int(contributes.sum())
            self.shown_sites = np.flatnonzero(contributes & has_enough_patients).tolist()
            reason = f"withheld: it could tell of under {self._min_records} records"
            for name in self._names(contributes & ~has_enough_patients):
                self.fit.not_estimated[f"site={name}"] = reason

    def _note_unused_sites(self, sites: Mask, reason: str) -> None:
        """Say in the results why these sites are not in the regression."""
        names = self._names(sites)
        if names:
            text = f"The regression learns nothing from {', '.join(names)}: {reason}."
            self.notes.append(Message(text))
        if self.fit.site_effects:
            for name in names:
                self.fit.not_estimated[f"site={name}"] = reason

    def _names(self, sites: Mask) -> list[str]:
        return [self.group.sites[index] for index in np.flatnonzero(sites)]


def _likely_follow_up(analysis: Analysis) -> str:
    """Return a column that looks like the exposure or entry which the job lacks, or ''."""
    if analysis.follow_up:
        return ""
    origins = {column.since for column in analysis.columns.values()}  # these are time 0
    names = [
        name
        for name, column in analysis.columns.items()
        if column.kind in ("number", "left out") and not column.predict and name not in origins
    ]
    return likely_follow_up(analysis.settings.regression, names, analysis.time)
