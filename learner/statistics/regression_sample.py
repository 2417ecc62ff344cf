"""Decides which rows, terms and sites enter a regression, and whether it is safe to fit it.

The regression uses the *complete* rows: those with a value in each of its columns. Fitting reveals
sums over these rows to all sites. So it is refused, with NotEstimable, if these sums would be about
too few patients, or would expose a site that must be protected.

Every site runs this on its own rows. Each `yield` sends a vector and gets back its sum over all
sites (see `computation`). All decisions rest on such totals, so all sites decide alike.

A *term* is one column of the design matrix. With *site effects*, each site has its own intercept.
`group` is the sites, and its `least_records` the minimum of patients behind a published figure. A
`Message` and its `Remedy` are worded for the terminal, and with `page=` for the web page.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from gossipd.messages import Message, Remedy
from learner.job.analysis import MOST_TERMS, Analysis
from learner.metadata.statistics import RegressionFit
from learner.statistics import design
from learner.statistics.computation import Computation, Group, total_of_counts
from learner.statistics.fixed_point import Floats
from learner.statistics.newton import NotEstimable
from learner.statistics.rows import Mask, Rows
from learner.statistics.summaries import Moments

# The complete rows that a site needs for each coefficient if at most two sites contribute, because
# the totals then show each site's sums. The value is DataSHIELD's default.
ROWS_PER_TERM = 3
FEWER_TERMS = Remedy("name fewer statistics.terms", page="plan a study with fewer columns")


class Sample:
    """The data of one regression. `select` narrows `rows`, and fills in the other attributes."""

    def __init__(self, rows: Rows, analysis: Analysis, group: Group, notes: list[Message]) -> None:
        """`group.least_records` must be the same at all sites. Warnings are appended to `notes`."""
        self.rows = rows  # of this site
        self.analysis = analysis
        self.group = group
        self.notes = notes
        self.patients = 0  # with complete rows, at all sites
        self.terms: list[design.Regressor] = []
        self.site_intercepts = 0  # how many sites have an intercept of their own
        self.shown_sites: list[int] = []  # the indices of the sites whose effects are published
        self._min_records = group.least_records
        self._is_small_site = rows.patients < group.least_records

        settings = analysis.settings
        outcome = analysis.outcome
        if settings.regression == "logistic":
            outcome += f"={rows.variables[outcome].levels[1]}"  # level 1 is the event
        # What the results say about the regression, also if it fails halfway.
        self.fit = RegressionFit(
            kind=settings.regression,
            outcome=outcome,
            records=0,
            left_out=0,
            site_effects=settings.site_effects and settings.regression != "cox",
            errors="robust" if settings.robust_errors else "model",
        )

    @property
    def y(self) -> Floats:
        """The outcomes of this site's rows."""
        return self.rows.variables[self.analysis.outcome].values

    @property
    def has_shared_intercept(self) -> bool:
        """Whether all sites share one intercept, which is then the first coefficient."""
        return self.fit.kind != "cox" and not self.fit.site_effects

    def select(self) -> Computation[Moments]:
        """Select rows, terms and sites, and return the outcome's moments. Raises NotEstimable."""
        analysis = self.analysis
        not_estimated = self.fit.not_estimated
        names = [*analysis.terms, analysis.outcome]
        columns = yield from design.usable_columns(
            self.rows, names, self._min_records, not_estimated
        )
        outcome = columns.pop(analysis.outcome, None)
        if outcome is None:
            raise NotEstimable(Message("the outcome has numbers too large to total", "check them"))

        yield from self._keep_complete_rows(list(columns))
        yield from self._check_dropouts(drops_out=len(self.rows) == 0)
        if columns:
            references = analysis.settings.references
            self.terms = yield from design.regressors(
                self.rows, columns, references, self._min_records, not_estimated, self.notes
            )
        if not 0 < len(self.terms) <= MOST_TERMS:
            problem = f"it has {len(self.terms)} terms, not 1 to {MOST_TERMS}"
            remedy = Remedy("change statistics.terms", page="plan a study with other columns")
            raise NotEstimable(Message(problem, remedy))
        if not outcome.deviation and self.fit.kind != "cox":
            raise NotEstimable("all rows have the same outcome")
        if self.fit.kind != "linear":
            yield from self._count_events()
        yield from self._choose_sites()
        return outcome

    def _keep_complete_rows(self, columns: list[str]) -> Computation[None]:
        """Drop the rows with a missing value, and check that enough remain at all sites
        together."""
        is_incomplete = np.zeros(len(self.rows), np.bool_)
        for name in columns:
            is_incomplete |= np.isnan(self.rows.variables[name].values)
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
        """Check that enough patients have the event, because the gradient has sums over just
        them."""
        has_event = (self.y > 0).astype(np.int64)
        row_counts, patients = yield from total_of_counts(self.rows.count_by_cell(has_event, 2))
        without_event, with_event = patients.tolist()
        limit = self._min_records
        if with_event < limit or (self.fit.kind == "logistic" and without_event < limit):
            verb = "have" if with_event < limit else "lack"
            problem = f"under {limit} complete records {verb} the event"
            raise NotEstimable(Message(problem, "it needs more"))
        # Publish the number of events only if no small count follows from it. The study's summary
        # (Table 1) has the events of all rows, so subtraction gives those of the incomplete rows.
        would_expose_few = 0 < without_event < limit or 0 < self.fit.left_out < limit
        if self.fit.kind != "poisson" and not would_expose_few:
            self.fit = replace(self.fit, events=int(row_counts[1]))

    def _check_dropouts(self, *, drops_out: bool) -> Computation[None]:
        """Refuse to go on if a protected site drops out; `drops_out` says whether this site does.

        Earlier totals had that site's rows, so their difference from later ones would show its
        sums. Small sites are protected, and with secure aggregation all sites are."""
        is_secure = self.analysis.is_secure
        is_protected = self._is_small_site or is_secure
        (is_exposed,) = yield from self._gather_flags(drops_out and is_protected)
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
        """Leave out the sites that add no information, and check that the others are large
        enough."""
        coefficient_count = len(self.terms) if self.fit.kind == "cox" else len(self.terms) + 1
        rows_needed = ROWS_PER_TERM * coefficient_count
        has_rows, contributes, has_enough_rows, has_enough_patients = yield from self._gather_flags(
            len(self.rows) > 0,
            self._is_informative(),
            len(self.rows) >= rows_needed,
            self.rows.patients >= self._min_records,
        )
        self._note_unused_sites(
            ~has_rows, "every record there lacks one of its columns, as when one was not measured"
        )
        self._note_unused_sites(has_rows & ~contributes, "all complete rows have the same outcome")
        if not contributes.any():
            raise NotEstimable("no site has complete rows with different outcomes")
        drops_out = not contributes[self.group.own]
        if not contributes.all():
            yield from self._check_dropouts(drops_out=drops_out)

        too_small = self._names(contributes & ~(has_enough_rows & has_enough_patients))
        if contributes.sum() <= 2 and too_small:
            problem = (
                "with rows of fewer than three sites, the totals show each site's sums. Each then"
                f" needs {max(rows_needed, self._min_records)} complete rows (at least"
                f" {ROWS_PER_TERM} for each term), and there are fewer at {' and '.join(too_small)}"
            )
            raise NotEstimable(Message(problem, FEWER_TERMS))

        if drops_out:  # it goes on without rows, and so adds zeros to all totals
            self.rows = self.rows.only(np.zeros(len(self.rows), np.bool_))
        if self.fit.site_effects:
            self.site_intercepts = int(contributes.sum())
            self.shown_sites = np.flatnonzero(contributes & has_enough_patients).tolist()
            reason = f"withheld: under {self._min_records} complete records"
            for name in self._names(contributes & ~has_enough_patients):
                self.fit.not_estimated[f"site={name}"] = reason

    def _is_informative(self) -> bool:
        """Whether this site's rows say anything about the coefficients.

        Without a shared intercept, rows are compared only within their site. A site whose rows all
        lack the event, or in a logistic regression all have it, then has nothing to compare."""
        if len(self.rows) == 0:
            return False
        if self.has_shared_intercept or self.fit.kind == "linear":
            return True
        if self.fit.kind == "logistic" and self.y.all():
            return False
        return bool(self.y.any())

    def _note_unused_sites(self, sites: Mask, reason: str) -> None:
        """Say in the results why these sites are not in the regression."""
        names = self._names(sites)
        if names:
            text = f"The regression learns nothing from {', '.join(names)}: {reason}."
            self.notes.append(Message(text))
        if self.fit.site_effects:
            for name in names:
                self.fit.not_estimated[f"site={name}"] = reason

    def _gather_flags(self, *flags: bool) -> Computation[Mask]:
        """Share this site's flags, and return those of all sites: [flags, sites]."""
        own = np.zeros((len(flags), len(self.group.sites)), np.int64)
        own[:, self.group.own] = flags
        total = yield from total_of_counts(own)
        return total > 0

    def _names(self, sites: Mask) -> list[str]:
        return [self.group.sites[index] for index in np.flatnonzero(sites)]
