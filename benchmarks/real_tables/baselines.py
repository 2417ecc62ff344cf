"""What scikit-learn reaches with its defaults, and the figures of all models. Nothing of gossipd.

Numbers are standardised, with the mean and a flag where they are missing. Categories are one-hot,
values in fewer than 5 rows together. A text is its words that are in 5 rows. scikit-learn has no
Cox model: for the time to an event, the risk is the probability of the event.
"""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from typing import Any

import numpy
from sklearn import metrics
from sklearn.compose import ColumnTransformer
from sklearn.ensemble import HistGradientBoostingClassifier, HistGradientBoostingRegressor
from sklearn.feature_extraction.text import CountVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

from benchmarks.real_tables.tables import PATIENT, SITE, Frame, Table

MIN_ROWS = 5
LOG_LOSS = "log loss"
Figures = dict[str, float]  # the main one first


def is_amount(table: Table, rows: Frame) -> bool:
    """Whether a number is predicted."""
    return bool(rows[table.target].dtype.kind in "if")


def answers(table: Table, rows: Frame, test: Frame, classes: Sequence[str], *, boosts: bool) -> Any:
    """For the rows `test`, of a model of `rows`: numbers [n], or the probabilities of the `classes`
    [n, k]."""
    inputs = [name for name in rows if name not in (table.target, table.time, SITE, PATIENT)]
    numbers = [name for name in inputs if test[name].dtype.kind in "if"]
    words = [name for name in inputs if name not in numbers]
    x, x_test = (
        one[inputs].astype(dict.fromkeys(words, object)).fillna(dict.fromkeys(words, ""))
        for one in (rows, test)
    )
    scaled = make_pipeline(SimpleImputer(add_indicator=True), StandardScaler())
    one_hot = OneHotEncoder(handle_unknown="ignore", min_frequency=MIN_ROWS)
    steps = [
        ("numbers", "passthrough" if boosts else scaled, numbers),
        ("categories", one_hot, [name for name in words if name not in table.texts]),
        *((name, CountVectorizer(binary=True, min_df=MIN_ROWS), name) for name in table.texts),
    ]
    encoder, y = (
        ColumnTransformer(steps, sparse_threshold=0.0 if boosts else 0.3),
        rows[table.target],
    )
    with warnings.catch_warnings(action="ignore"):  # of columns that a site has never filled
        if not classes:
            model = HistGradientBoostingRegressor(random_state=0) if boosts else Ridge()
            return make_pipeline(encoder, model).fit(x, y).predict(x_test)
        if y.nunique() == 1:
            return numpy.tile([float(name == y.iloc[0]) for name in classes], (len(test), 1))
        model = LogisticRegression(max_iter=2000)
        model = HistGradientBoostingClassifier(random_state=0) if boosts else model
        seen = make_pipeline(encoder, model).fit(x, y).predict_proba(x_test)
    found = numpy.zeros((len(test), len(classes)))
    found[:, [classes.index(name) for name in model.classes_]] = seen
    return found


def figures(table: Table, test: Frame, classes: Sequence[str], said: Any) -> Figures:
    """How good `answers` are. For the time to an event they may also be risks [n]; the last of the
    `classes` is the event."""
    y = test[table.target].to_numpy()
    if not classes:
        return {"R²": float(metrics.r2_score(y, said))}
    if table.time:
        risks = said if said.ndim == 1 else said[:, -1]
        return {"C-index": _c_index(risks, test[table.time].to_numpy(), y == classes[-1])}
    is_class = y[:, None] == numpy.array(classes, dtype=object)
    present = is_class.any(0)
    return {
        "AUROC": float(metrics.roc_auc_score(is_class[:, present], said[:, present])),
        LOG_LOSS: float(-numpy.log(said[is_class].clip(1e-9)).mean()),
        "accuracy": float(is_class[numpy.arange(len(y)), said.argmax(1)].mean()),
    }


def _c_index(risks: Any, times: Any, events: Any) -> float:
    """Harrell's: of the pairs in which one has the event first, the share in which its risk is
    higher. Equal risks count half."""
    is_first = (times[:, None] < times) & events[:, None]
    return float((numpy.sign(risks[:, None] - risks)[is_first].mean() + 1) / 2)
