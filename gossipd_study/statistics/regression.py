"""Fits a logistic, linear, Poisson or Cox regression over all sites, and reports its terms.

The steps are:
- select the rows, terms and sites (`regression_checks`, `regression_sample`);
- maximise the likelihood (`newton`). If a logistic estimate is infinite, fit again with Firth's
  correction (`firth`);
- estimate the variances (`uncertainty`);
- convert the estimates from standardised columns to the columns' units, with intervals and tests;
- if the job compares arms, fit them alone too, and describe them (`regression_arms`).

A site shares an intercept (`small_sites`) or has its own ("site effects"); Cox regression has none.
A `point` is the vector [shared intercept if any, the terms' coefficients, this site's own
intercept].
"""

from __future__ import annotations

import math
from dataclasses import asdict, dataclass, replace
from functools import partial

import numpy as np

from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd_study.answer.effects import ARMS_ARE_SITES
from gossipd_study.answer.follow_up import follow_up_doubt
from gossipd_study.answer.statistics import Comparison, RegressionFit, Term
from gossipd_study.statistics import design, firth, regression_arms, uncertainty
from gossipd_study.statistics.computation import Computation, Group
from gossipd_study.statistics.cox import Cox
from gossipd_study.statistics.design import Regressor
from gossipd_study.statistics.disclosure import too_few
from gossipd_study.statistics.few_clusters import Widening, has_few_clusters, widenings
from gossipd_study.statistics.figures import rounded
from gossipd_study.statistics.fixed_point import Floats, total_of_floats
from gossipd_study.statistics.generalized import FAMILIES, Generalized
from gossipd_study.statistics.newton import Likelihood, NotEstimable, State, maximize, pooled_state
from gossipd_study.statistics.regression_checks import Checked
from gossipd_study.statistics.regression_sample import FEWER_TERMS, Sample
from gossipd_study.statistics.rows import Mask
from gossipd_study.statistics.summaries import Moments
from learner.job.analysis import Analysis

# The limit of a Newton step, in log odds or log rates per standard deviation, as in R's logistf.
MAX_STEP = 5.0
MIN_INFORMATION_PER_ROW = 1e-13  # a standardised column with less is constant, apart from rounding
MAX_LAST_STEP = 0.01  # an intercept that the last step changes by more is infinite
OVERDISPERSED = 1.5  # times Poisson's variance: the errors are then a fifth too small
MAX_EXPONENT = 700  # exp() overflows a float64 a little above this
INTERCEPT = "intercept"
INTERCEPT_TERM = Regressor(INTERCEPT, column="")
INFINITE = "its estimate is infinite, as when no row with some value has an event"


@dataclass(slots=True)
class _Estimate:
    """A fitted coefficient, on the standardised scale."""

    term: Regressor
    value: float
    variance: float
    last_step: float = 0.0  # of an intercept: its change in the last Newton step


def regression(
    checked: Checked, analysis: Analysis, group: Group, notes: list[Message]
) -> Computation[tuple[list[Term], RegressionFit, Message]]:
    """Fit the job's regression; return its terms, how it was fitted, and why it failed if it did.

    `group.least_records` must be the same at all sites. Warnings are appended to `notes`."""
    sample = Sample(checked, analysis, group, notes)
    try:
        outcome = yield from sample.select()
        terms = yield from _estimate_terms(sample, outcome)
    except NotEstimable as error:
        failure = Message.of(error)
        return [], replace(sample.fit, failure=str(failure), events=None), failure

    if doubt := follow_up_doubt(asdict(sample.fit)):
        notes.append(doubt)
    if has_few_clusters(sample):
        text = f"The errors rest on only {sample.patients} ids, so intervals are approximate."
        notes.append(Message(text, "Read a p value near 0.05 with caution."))
    comparison = None
    if analysis.settings.compare:
        comparison = yield from _compare_arms(sample, checked, outcome)
    return terms, replace(sample.fit, comparison=comparison), NO_MESSAGE


def _compare_arms(sample: Sample, checked: Checked, outcome: Moments) -> Computation[Comparison]:
    """Compare the arms without adjustment, on the rows of the fitted `sample`."""
    analysis = sample.analysis
    column = analysis.settings.compare
    kind = sample.fit.kind
    crude = sample.crude()
    reference = crude.terms[0].reference
    others = [arm for arm in checked.arms if arm != reference]
    columns = [term.column for term in sample.terms if term.column != column]
    comparison = Comparison(
        column,
        reference,
        terms={arm: term.name for arm, term in zip(others, crude.terms, strict=True)},
        adjusted_for=[name for name in dict.fromkeys(columns) if name in sample.fitted_columns],
    )
    if (asked := checked.references.get(column, reference)) != reference:
        text = f"The regression has no arm {column}={asked}, so its reference is {reference}."
        sample.notes.append(Message(text))

    if checked.shows_arms:
        rows = sample.complete
        arms = yield from regression_arms.describe_arms(rows, analysis, [reference, *others])
        if kind == "logistic" and sample.fit.errors == "clustered":
            usual, by_name = yield from widenings(crude)
            widening = by_name.get(crude.terms[0].name, usual)
            reach = widening.quantile * math.sqrt(widening.variance_factor)
            arms = yield from regression_arms.with_clustered_risks(
                arms, rows, analysis, sample.patients, reach
            )
        elif kind == "logistic":
            arms = regression_arms.with_risks(arms)
        comparison = replace(comparison, arms=arms)
    elif kind != "cox":  # the outcomes by arm would follow from the crude estimate
        text = "The outcomes by arm and the crude estimate are withheld"
        reason = too_few(sample.group.least_records)
        limit = "With very few terms, they can still follow from the regression."
        sample.notes.append(Message(f"{text}: {reason}. {limit}", regression_arms.MORE_RECORDS))
        return comparison

    try:
        terms = yield from _estimate_terms(crude, outcome)
    except NotEstimable as error:
        sample.notes.append(Message.of(error).prefixed("There is no crude estimate: "))
        return comparison
    sample.notes += [note.prefixed("For the crude estimate: ") for note in crude.notes]
    of_arms = [term for term in terms if term.reference]
    return replace(comparison, crude=of_arms, is_crude_firth=crude.fit.is_firth)


def _estimate_terms(sample: Sample, outcome: Moments) -> Computation[list[Term]]:
    """Fit a selected sample, and return the terms that have an estimate. Raises NotEstimable."""
    model, start = yield from _build_model(sample, outcome)
    state, is_infinite = yield from _fit(sample, model, start)
    usual, by_name = yield from widenings(sample)
    if sample.fit.kind == "linear" and sample.fit.errors == "model":
        usual = Widening(_degrees_of_freedom(sample, state))

    estimates = yield from _finite_estimates(sample, model, state, is_infinite)
    terms = []
    for estimate in estimates:
        if estimate.variance > 0:
            widening = by_name.get(estimate.term.name, usual)
            terms.append(_reported_term(estimate, sample, outcome, widening))
        else:
            reason = "it has no error: the terms determine the outcome exactly"
            sample.fit.not_estimated[estimate.term.name] = reason
    return terms


def _build_model(sample: Sample, outcome: Moments) -> Computation[tuple[Likelihood, Floats]]:
    """Return this site's likelihood, and a starting point that fits only the intercepts."""
    x = design.matrix(sample.rows, sample.terms, has_intercept=sample.has_shared_intercept)
    y = sample.y
    variables = sample.rows.variables
    start = np.zeros(x.shape[1] + 1)
    if sample.fit.kind == "cox":
        entries = variables[sample.fit.entry].values if sample.fit.entry else None
        return Cox(x, variables[sample.fit.time].values, y == 1, entries), start

    mean = outcome.mean
    if sample.fit.kind == "linear":
        y = (y - outcome.mean) / outcome.deviation
        mean = 0.0
    family = FAMILIES[sample.fit.kind]
    exposures = variables[sample.fit.exposure].values if sample.fit.exposure else np.ones(len(y))
    has_own_intercept = not sample.shares_intercept and len(y) > 0
    if sample.has_shared_intercept:
        if sample.fit.exposure:
            total_exposure = yield from total_of_floats(exposures.sum())
            mean *= sample.fit.records / float(total_exposure)
        x[:, 0] = sample.shares_intercept
        start[0] = round(family.link(mean), 2)  # rounded to be the same on all machines
    if has_own_intercept:
        start[-1] = family.link(float(y.sum() / exposures.sum()))
    return Generalized(family, x, y, has_own_intercept, np.log(exposures)), start


def _fit(sample: Sample, model: Likelihood, start: Floats) -> Computation[tuple[State, Mask]]:
    """Maximise the likelihood; return the last state, and which coefficients are infinite."""
    # The first evaluation finds the constant and dependent columns. They stay dropped afterwards.
    min_information = np.full(len(start) - 1, MIN_INFORMATION_PER_ROW * sample.fit.records)
    initial_state = yield from _require_finite(
        pooled_state(start, model.derivatives(start), min_information)
    )
    if _degrees_of_freedom(sample, initial_state) < 1:
        raise NotEstimable(Message("it has no more complete rows than terms", FEWER_TERMS))
    min_pivots = np.where(initial_state.solution.kept, 0.0, np.inf)  # infinity drops a column

    def evaluate(point: Floats) -> Computation[State | None]:
        return pooled_state(point, model.derivatives(point), min_pivots)

    max_step = math.inf if sample.fit.kind == "linear" else MAX_STEP
    state, is_infinite = yield from maximize(evaluate, initial_state, max_step)
    if sample.fit.kind != "logistic" or not is_infinite.any():
        return state, is_infinite

    assert isinstance(model, Generalized)
    sample.fit = replace(sample.fit, is_firth=True)
    evaluate_firth = partial(firth.penalized, model, min_pivots, len(sample.group.sites))
    initial_state = yield from _require_finite(evaluate_firth(start))
    state, is_infinite = yield from maximize(evaluate_firth, initial_state, max_step)

    # The variances need the uncorrected information at Firth's estimate. The uncorrected step
    # would lead away from that estimate, so set it to zero.
    state = yield from _require_finite(evaluate(state.point + state.step))
    solution = replace(state.solution, x=np.zeros_like(min_pivots))
    own = replace(state.own, intercept_step=0.0)
    return replace(state, solution=solution, own=own), is_infinite


def _require_finite(evaluation: Computation[State | None]) -> Computation[State]:
    """Run an evaluation of the likelihood, and raise NotEstimable if it has no result."""
    state = yield from evaluation
    if state is None:
        raise NotEstimable(Message("its sums are too large to total", "check the columns' numbers"))
    return state


def _degrees_of_freedom(sample: Sample, state: State) -> int:
    """Return the number of complete rows minus the number of fitted parameters."""
    return sample.fit.records - int(state.solution.kept.sum()) - sample.site_intercepts


def _finite_estimates(
    sample: Sample, model: Likelihood, state: State, is_infinite: Mask
) -> Computation[list[_Estimate]]:
    """Return the estimates of the terms and intercepts; note those without one in `sample.fit`."""
    covariance = yield from _covariance(sample, model, state)
    intercepts = yield from _intercepts(sample, state, covariance)
    variances = covariance.coefficients.diagonal()
    if sample.fit.is_firth and sample.fit.errors != "model":
        # Rows that the terms predict perfectly have hardly any residuals, so robust
        # variances are far too small. Take the model-based ones where they are larger.
        model_covariance = uncertainty.by_model(state, 1.0)
        variances = np.maximum(variances, model_covariance.coefficients.diagonal())
        model_intercepts = yield from _intercepts(sample, state, model_covariance)
        for robust, by_model in zip(intercepts, model_intercepts, strict=True):
            robust.variance = max(robust.variance, by_model.variance)

    point = state.point + state.step
    not_estimated = sample.fit.not_estimated
    first_term = 1 if sample.has_shared_intercept else 0
    are_kept = list(zip(sample.terms, state.solution.kept[first_term:], strict=True))
    sample.fitted_columns = {term.column for term, is_kept in are_kept if is_kept}
    compared = sample.analysis.settings.compare
    # An arm whose term is dropped would count as the reference.
    lacks_arm = any(term.column == compared and not is_kept for term, is_kept in are_kept)
    estimates = []
    for index, term in enumerate(sample.terms, first_term):
        if term.column == compared and lacks_arm:
            not_estimated[term.name] = ARMS_ARE_SITES
        elif not state.solution.kept[index]:
            has_one_intercept = sample.sharing == sample.group.sites
            constant = "constant" if has_one_intercept else "constant within each site"
            not_estimated[term.name] = f"it is {constant}, or follows from the terms before it"
        elif is_infinite[index]:
            not_estimated[term.name] = INFINITE
        else:
            estimates.append(_Estimate(term, point[index], variances[index]))
    for intercept in intercepts:
        if is_infinite.any() and abs(intercept.last_step) > MAX_LAST_STEP:
            not_estimated[intercept.term.name] = INFINITE
        else:
            estimates.append(intercept)
    return estimates


def _covariance(
    sample: Sample, model: Likelihood, state: State
) -> Computation[uncertainty.Covariance]:
    """Estimate the coefficients' covariance: by the model, robust, or clustered by patient."""
    fit = sample.fit
    degrees_of_freedom = _degrees_of_freedom(sample, state)
    if fit.errors != "model":  # the standard errors are "robust" or "clustered"
        correction = 1.0
        if fit.errors == "clustered" and fit.kind != "cox":  # for small samples, as in statsmodels
            correction = (
                sample.patients / (sample.patients - 1) * (fit.records - 1) / degrees_of_freedom
            )
        return (yield from uncertainty.sandwich(model, state, sample.rows.ids, correction))
    if fit.kind == "poisson":
        assert isinstance(model, Generalized)
        yield from _warn_of_overdispersion(sample, model, state)
    dispersion = 1.0
    if fit.kind == "linear":
        residual_squares = -2 * state.log_likelihood
        dispersion = residual_squares / degrees_of_freedom
    return uncertainty.by_model(state, dispersion)


def _warn_of_overdispersion(sample: Sample, model: Generalized, state: State) -> Computation[None]:
    """Add a note if Pearson's χ² shows that counts vary more than Poisson regression assumes."""
    _, residuals, means = model.fit_at(state.point)
    is_positive = means > 0
    own_chi_square = (residuals[is_positive] ** 2 / means[is_positive]).sum()
    chi_square = yield from total_of_floats(own_chi_square)
    dispersion = float(chi_square) / _degrees_of_freedom(sample, state)
    if dispersion > OVERDISPERSED:
        problem = (
            f"The counts vary {dispersion:.1f} times as much as Poisson regression assumes, so its"
            " intervals are too narrow"
        )
        remedy = Remedy(
            "set statistics.robust_errors = true.",
            page="ask the study's founder for robust standard errors.",
        )
        sample.notes.append(Message(problem, remedy))


def _intercepts(
    sample: Sample, state: State, covariance: uncertainty.Covariance
) -> Computation[list[_Estimate]]:
    """Estimate the intercept and, with site effects, each site's difference from the first site."""
    # The intercept is the prediction for a row whose columns are all 0 before standardising.
    zero_row = np.array([-term.centre / term.scale for term in sample.terms])
    if sample.sharing == sample.group.sites:
        zero_row = np.append(1.0, zero_row)
        step = state.solution.x
        # Unlike a matrix product, fsum gives the same bits on all machines.
        intercept = _Estimate(
            INTERCEPT_TERM,
            value=math.fsum(zero_row * (state.point[:-1] + step)),
            variance=math.fsum((np.outer(zero_row, zero_row) * covariance.coefficients).flat),
            last_step=math.fsum(zero_row * step),
        )
        return [intercept]
    if not sample.shown_sites:
        return []
    effects = yield from uncertainty.site_effects(
        state, covariance, zero_row, sample.group, sample.shown_sites
    )
    reference, *others = (sample.group.sites[index] for index in sample.shown_sites)
    terms = [INTERCEPT_TERM]
    terms += [Regressor(f"site={site}", column="", reference=reference) for site in others]
    return [_Estimate(term, *effect) for term, effect in zip(terms, effects, strict=True)]


def _reported_term(
    estimate: _Estimate, sample: Sample, outcome: Moments, widening: Widening
) -> Term:
    """Convert an estimate to its column's unit, and add Wald's 95 % interval and test."""
    term = estimate.term
    is_linear = sample.fit.kind == "linear"  # then the outcome was standardised too
    is_intercept = term == INTERCEPT_TERM
    unit_factor = (outcome.deviation if is_linear else 1.0) / term.scale
    offset = outcome.mean if is_linear and is_intercept else 0.0
    value = estimate.value * unit_factor + offset
    error = math.sqrt(estimate.variance * widening.variance_factor) * unit_factor

    margin = error * widening.quantile
    low = value - margin
    high = value + margin

    def as_ratio(coefficient: float) -> float | None:
        """Return the odds, rate or hazard ratio, if the term has one."""
        has_ratio = not is_linear and not is_intercept and coefficient < MAX_EXPONENT
        return rounded(math.exp(coefficient), 10) if has_ratio else None

    return Term(
        term=term.name,
        estimate=rounded(value, 10),
        standard_error=rounded(error),
        low=rounded(low, 10),
        high=rounded(high, 10),
        p=rounded(widening.p_value(value / error)),
        ratio=as_ratio(value),
        ratio_low=as_ratio(low),
        ratio_high=as_ratio(high),
        unit=term.unit,
        reference=term.reference,
        degrees_of_freedom=widening.degrees_of_freedom,
        variance_factor=rounded(widening.variance_factor),
    )
