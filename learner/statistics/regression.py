"""A job's regression from start to end: which rows and sites count, the fit, and its terms."""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
from scipy import special

from learner.job.analysis import MOST_TERMS, Analysis
from learner.metadata.statistics import RegressionFit, Term
from learner.statistics import design, firth, uncertainty
from learner.statistics.computation import Computation, Group
from learner.statistics.cox import Cox
from learner.statistics.design import Regressor
from learner.statistics.figures import NORMAL_95, rounded
from learner.statistics.fixed_point import Floats, total_of_floats
from learner.statistics.generalized import FAMILIES, Generalized
from learner.statistics.newton import Likelihood, NotEstimable, State, maximum, totalled
from learner.statistics.rows import Mask, Rows
from learner.statistics.summaries import Moments

ROWS_PER_TERM = 3  # at a site whose sums another can work out; DataSHIELD's default
LONGEST_STEP = 5.0  # in log odds or log rates for one deviation, as in R's logistf
CONSTANT = 1e-13  # a scaled column with less information for each row has only rounding errors
MOVING = 0.01  # an intercept that a last step changes by more is infinite
OVERDISPERSED = 1.5  # times Poisson's variance: the errors are then a fifth too small
LARGEST_POWER = 700  # of e in a float64
INTERCEPT = "intercept"
INFINITE = "its estimate is infinite, as when no row with some value has an event"
FEWER = "name fewer statistics.terms"


def regression(
    rows: Rows, analysis: Analysis, group: Group, notes: list[str]
) -> Computation[tuple[list[Term], RegressionFit]]:
    """The terms, and how they were fitted. `group.least_records` must be the same at all sites."""
    asked, outcome = analysis.settings, analysis.outcome
    by_site = asked.site_effects and asked.regression != "cox"
    if asked.regression == "logistic":
        outcome += f"={rows.variables[outcome].levels[1]}"
    errors = "robust" if asked.robust_errors else "model"
    fit = RegressionFit(asked.regression, outcome, 0, 0, by_site, errors)
    fitting = _Fitting(analysis, group, rows, fit, notes)
    try:
        terms = yield from fitting.run()
    except NotEstimable as error:
        return [], replace(fitting.fit, failure=str(error), events=None)
    return terms, fitting.fit


@dataclass(slots=True)
class _Fitting:
    """One site's way through a regression. Each step narrows the `rows`, and adds to `fit`."""

    analysis: Analysis
    group: Group
    rows: Rows
    fit: RegressionFit
    notes: list[str]
    patients: int = 0  # of all sites' complete rows
    terms: list[Regressor] = field(default_factory=list)
    sites: int = 0  # with an intercept of their own
    shown: list[int] = field(default_factory=list)  # the sites whose effects are told

    @property
    def y(self) -> Floats:
        return self.rows.variables[self.analysis.outcome].values

    @property
    def has_ones(self) -> bool:
        """Whether all sites share one intercept, which is then the first coefficient."""
        return self.fit.kind != "cox" and not self.fit.site_effects

    def run(self) -> Computation[list[Term]]:
        analysis, least, reasons = self.analysis, self.group.least_records, self.fit.not_estimated
        names, references = [*analysis.terms, analysis.outcome], analysis.settings.references
        columns = yield from design.usable_columns(self.rows, names, least, reasons)
        if (outcome := columns.pop(analysis.outcome, None)) is None:
            raise NotEstimable("the outcome has numbers too large to total; check them")
        is_small = self.rows.patients < least
        yield from self._keep_complete_rows([*columns])
        yield from self._check_idle(not len(self.rows), is_small=is_small)
        if columns:
            self.terms = yield from design.regressors(
                self.rows, columns, references, least, reasons, self.notes
            )
        if not 0 < len(self.terms) <= MOST_TERMS:
            raise NotEstimable(
                f"it has {len(self.terms)} terms, not 1 to {MOST_TERMS}; change statistics.terms"
            )
        if not outcome.deviation and self.fit.kind != "cox":
            raise NotEstimable("all rows have the same outcome")
        yield from self._count_events()
        yield from self._choose_sites(is_small=is_small)
        model, start = self._model(outcome)
        state, infinite = yield from self._maximum(model, start)
        return (yield from self._estimates(model, state, infinite, outcome))

    def _keep_complete_rows(self, columns: list[str]) -> Computation[None]:
        lacks = np.zeros(len(self.rows), np.bool_)
        for name in columns:
            lacks |= np.isnan(self.rows.variables[name].values)
        is_negative = self.fit.kind == "poisson" and (self.y < 0).any()
        self.rows = self.rows.only(~lacks)
        total = yield np.array([len(self.rows), self.rows.patients, lacks.sum(), is_negative])
        records, self.patients, left_out, negative = total.tolist()
        errors = "clustered" if self.patients < records else self.fit.errors
        self.fit = replace(self.fit, records=records, left_out=left_out, errors=errors)
        if self.patients < (least := max(2, self.group.least_records)):
            raise NotEstimable(f"under {least} records have all its columns; {FEWER}")
        if negative:
            raise NotEstimable('a count is negative; set statistics.regression = "linear"')

    def _count_events(self) -> Computation[None]:
        """A gradient has the sums over the rows with an event, so these must not be few."""
        if (kind := self.fit.kind) == "linear":
            return
        total = yield self.rows.counted((self.y > 0).astype(np.int64), 2).ravel()
        _, events, spared, affected = total.tolist()
        least = self.group.least_records
        if affected < least or (kind == "logistic" and spared < least):
            verb = "have" if affected < least else "lack"
            raise NotEstimable(f"under {least} complete records {verb} the event; it needs more")
        # Table 1 has all events, so these tell those of the rows that are left out.
        if kind != "poisson" and not any(0 < one < least for one in (spared, self.fit.left_out)):
            self.fit = replace(self.fit, events=events)

    def _check_idle(self, is_idle: bool, *, is_small: bool) -> Computation[None]:
        """Earlier totals had the rows of an idle site, so the difference would show its sums."""
        own = np.zeros(len(self.group.sites), np.int64)
        own[self.group.own] = is_idle and (is_small or self.analysis.is_secure)
        if not (idle := (yield own) > 0).any():
            return
        rule = "secure aggregation" if self.analysis.is_secure else "share.least_records"
        raise NotEstimable(
            f"totals without {' and '.join(np.array(self.group.sites)[idle])} would reveal sums"
            f" that {rule} protects; {FEWER} if a column is missing there, or repeat the study"
            " --without that site"
        )

    def _choose_sites(self, *, is_small: bool) -> Computation[None]:
        """A site with one outcome tells nothing within sites, and its intercept is infinite."""
        fit, group, y, names = self.fit, self.group, self.y, np.array(self.group.sites)
        is_flat = fit.kind != "linear" and (not y.any() or (fit.kind == "logistic" and y.all()))
        needed = ROWS_PER_TERM * (len(self.terms) + (fit.kind != "cox"))
        own = np.zeros((4, len(names)), np.int64)
        own[:2, group.own] = len(y) > 0, len(y) > 0 and (self.has_ones or not is_flat)
        own[2:, group.own] = len(y) >= needed, self.rows.patients >= group.least_records
        has_rows, counts, is_large, may_show = (yield own.ravel()).reshape(own.shape) > 0
        for sites, why in (
            (
                ~has_rows,
                "every record there lacks one of its columns, as when one was not measured",
            ),
            (has_rows & ~counts, "all complete rows have the same outcome"),
        ):
            if sites.any():
                said = f"The regression learns nothing from {', '.join(names[sites])}: {why}."
                self.notes.append(said)
            if fit.site_effects:
                fit.not_estimated.update({f"site={name}": why for name in names[sites]})
        if not counts.any():
            raise NotEstimable("no site has complete rows with different outcomes")
        if not counts.all():
            yield from self._check_idle(not counts[group.own], is_small=is_small)
        if counts.sum() <= 2 and (refusing := counts & ~(is_large & may_show)).any():
            raise NotEstimable(
                "with rows of fewer than three sites, the totals show each site's sums. Each then"
                f" needs {max(needed, group.least_records)} complete rows (at least {ROWS_PER_TERM}"
                f" for each term), and there are fewer at {' and '.join(names[refusing])}; {FEWER}"
            )
        self.rows = self.rows.only(np.full(len(y), counts[group.own]))
        if fit.site_effects:
            self.sites, self.shown = int(counts.sum()), np.flatnonzero(counts & may_show).tolist()
            why = f"withheld: under {group.least_records} complete records"
            fit.not_estimated.update({f"site={name}": why for name in names[counts & ~may_show]})

    def _model(self, outcome: Moments) -> tuple[Likelihood, Floats]:
        """This site's likelihood, and the point at which only the intercepts are fitted."""
        x, y, mean = design.matrix(self.rows, self.terms, has_ones=self.has_ones), self.y, 0.0
        start = np.zeros(x.shape[1] + 1)
        if self.fit.kind == "cox":
            return Cox(x, self.rows.variables[self.analysis.time].values, y == 1), start
        if self.fit.kind == "linear":
            y = (y - outcome.mean) / outcome.deviation
        else:
            mean = outcome.mean
        family = FAMILIES[self.fit.kind]
        if self.has_ones:
            start[0] = round(family.link(mean), 2)  # the same on all machines
        elif len(y):
            start[-1] = family.link(float(y.mean()))
        return Generalized(family, x, y, self.fit.site_effects and len(y) > 0), start

    def _maximum(self, model: Likelihood, start: Floats) -> Computation[tuple[State, Mask]]:
        def plain(point: Floats) -> Computation[State | None]:
            return totalled(point, model.derivatives(point), floor)

        floor = np.full(len(start) - 1, CONSTANT * self.fit.records)
        first = _finite((yield from plain(start)))
        if self._freedom(first) < 1:
            raise NotEstimable(f"it has no more complete rows than terms; {FEWER}")
        floor = np.where(first.solved.kept, 0.0, np.inf)
        longest = math.inf if self.fit.kind == "linear" else LONGEST_STEP
        state, infinite = yield from maximum(plain, first, longest)
        if self.fit.kind != "logistic" or not infinite.any():
            return state, infinite
        assert isinstance(model, Generalized)
        self.fit = replace(self.fit, is_firth=True)
        corrected = partial(firth.penalized, model, floor, len(self.group.sites))
        first = _finite((yield from corrected(start)))
        state, infinite = yield from maximum(corrected, first, longest)
        last = _finite((yield from plain(state.point + state.step)))  # for its information
        at_rest = replace(last.solved, x=np.zeros_like(floor))
        return replace(last, solved=at_rest, own=replace(last.own, own_step=0.0)), infinite

    def _freedom(self, state: State) -> int:
        return self.fit.records - int(state.solved.kept.sum()) - self.sites

    def _covariance(self, model: Likelihood, state: State) -> Computation[uncertainty.Covariance]:
        fit, freedom = self.fit, self._freedom(state)
        if fit.errors != "model":
            factor = 1.0
            if fit.errors == "clustered" and fit.kind != "cox":  # as statsmodels corrects it
                factor = self.patients / (self.patients - 1) * (fit.records - 1) / freedom
            return (yield from uncertainty.sandwich(model, state, self.rows.ids, factor))
        if fit.kind == "poisson":
            assert isinstance(model, Generalized)
            _, residuals, means = model.parts(state.point)
            own = (residuals[means > 0] ** 2 / means[means > 0]).sum()
            if (ratio := float((yield from total_of_floats(own))) / freedom) > OVERDISPERSED:
                self.notes.append(
                    f"The counts vary {ratio:.1f} times as much as Poisson regression assumes, so"
                    " its intervals are too narrow; set statistics.robust_errors = true."
                )
        dispersion = -2 * state.value / freedom if fit.kind == "linear" else 1.0
        return uncertainty.by_model(state, dispersion)

    def _intercepts(
        self, state: State, covariance: uncertainty.Covariance
    ) -> Computation[list[tuple[Regressor, Floats]]]:
        """The intercept and the sites' effects, each with a line as `site_effects` has it."""
        zero = np.array([1.0] * self.has_ones + [-one.centre / one.scale for one in self.terms])
        if self.has_ones:
            step = state.solved.x
            variance = math.fsum((np.outer(zero, zero) * covariance.shared).flat)
            line = [math.fsum(zero * (state.point[:-1] + step)), variance, math.fsum(zero * step)]
            return [(Regressor(INTERCEPT, ""), np.array(line))]
        if not self.shown:
            return []
        lines = yield from uncertainty.site_effects(state, covariance, zero, self.group, self.shown)
        first, *others = (self.group.sites[at] for at in self.shown)
        effects = [Regressor(f"site={site}", "", reference=first) for site in others]
        return list(zip([Regressor(INTERCEPT, ""), *effects], lines, strict=True))

    def _estimates(
        self, model: Likelihood, state: State, infinite: Mask, outcome: Moments
    ) -> Computation[list[Term]]:
        """In the columns' units."""
        covariance = yield from self._covariance(model, state)
        intercepts = yield from self._intercepts(state, covariance)
        variances = covariance.shared.diagonal()
        if self.fit.is_firth and self.fit.errors != "model":
            # Separated rows have hardly any residuals, so their sandwich is far too small.
            usual = uncertainty.by_model(state, 1.0)
            variances = np.maximum(variances, usual.shared.diagonal())
            others = yield from self._intercepts(state, usual)
            for (_, line), (_, other) in zip(intercepts, others, strict=True):
                line[1] = max(line[1], other[1])
        point, reasons, found = state.point + state.step, self.fit.not_estimated, []
        constant = "constant" if self.has_ones else "constant within each site"
        for at, term in enumerate(self.terms, self.has_ones):
            if not state.solved.kept[at]:
                reasons[term.name] = f"it is {constant}, or follows from the terms before it"
            elif infinite[at]:
                reasons[term.name] = INFINITE
            else:
                found.append((term, point[at], variances[at]))
        for term, (estimate, variance, moved) in intercepts:
            if infinite.any() and abs(moved) > MOVING:
                reasons[term.name] = INFINITE
            else:
                found.append((term, estimate, variance))
        is_linear, terms = self.fit.kind == "linear", []
        freedom = self._freedom(state) if is_linear and self.fit.errors == "model" else 0
        for term, estimate, variance in found:
            if not variance > 0:
                reasons[term.name] = "it has no error: the terms determine the outcome exactly"
                continue
            is_intercept = term == Regressor(INTERCEPT, "")
            unit = (outcome.deviation if is_linear else 1.0) / term.scale
            value = estimate * unit + outcome.mean * (is_linear and is_intercept)
            has_ratio = not is_linear and not is_intercept
            terms.append(_term(term, value, math.sqrt(variance) * unit, freedom, has_ratio))
        return terms


def _finite(state: State | None) -> State:
    if state is None:
        raise NotEstimable("its sums are too large to total; check the columns' numbers")
    return state


def _term(term: Regressor, estimate: float, error: float, freedom: int, has_ratio: bool) -> Term:
    """With Wald's interval and test: by Student's t with degrees of `freedom`, or else normal."""
    reach = error * (special.stdtrit(freedom, 0.975) if freedom else NORMAL_95)
    z, low, high = -abs(estimate / error), estimate - reach, estimate + reach
    p = 2 * (special.stdtr(freedom, z) if freedom else special.ndtr(z))

    def ratio(power: float) -> float | None:
        return rounded(math.exp(power), 10) if has_ratio and power < LARGEST_POWER else None

    figures = rounded(estimate, 10), rounded(error), rounded(low, 10), rounded(high, 10), rounded(p)
    ratios = ratio(estimate), ratio(low), ratio(high)
    return Term(term.name, *figures, *ratios, term.unit, term.reference)
