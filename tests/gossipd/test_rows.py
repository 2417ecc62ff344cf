"""Rows of pandas in `Model.predict`, and what the brackets in a column's name mean."""

import numpy as np
import pytest
import torch

from gossipd.inputs.model_file import Model
from gossipd.inputs.units import is_unit

COLUMNS = {
    "admitted": {"kind": "date", "typical": 8900, "spread": 100},
    "age": {"typical": 60, "spread": 20},
    "smoker": {"kind": "yes/no"},
    "y": {"kind": "yes/no", "predict": True},
}
X = [[1.0, 1.0, 1.0], [0.0, 0.0, 0.0], [0.0, -1.0, -1.0]]


@pytest.fixture
def model():
    facts = {
        "columns": COLUMNS,
        "shape": [3],
        "target": "class",
        "outputs": 2,
        "classes": ["no", "yes"],
    }
    made = Model(facts, {"weight": torch.arange(6.0).reshape(2, 3) / 9})
    made.network(torch.nn.Linear(3, 2, bias=False))
    return made


def test_rows_of_pandas(model):
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame(
        {
            "id": ["a", "b", "c"],
            "Age": pd.array([80, pd.NA, 40], "Int64"),
            "smoker": np.array([1, np.nan, 0], np.float32),
            "admitted": pd.to_datetime(["2024-08-22 10:30", None, "2024-05-14 00:00"]),
        }
    )
    assert model.inputs(frame).tolist() == X
    for rows in ([row for _, row in frame.iterrows()], frame.itertuples()):
        assert [model.inputs(row)[0].tolist() for row in rows] == X
    answers = [model.predict(frame.iloc[place]) for place in range(3)]
    assert model.predict(frame) == [pytest.approx(answer) for answer in answers]
    assert model.decide(frame)[::2] == ["yes", "no"]
    assert model.predict(frame[:0]) == []
    with pytest.raises(ValueError, match="no column 'age'; what was not measured"):
        model.predict(frame.drop(columns="Age"))
    with pytest.raises(ValueError, match="itertuples renames columns"):
        model.predict(next(frame.rename(columns={"Age": "age (years)"}).itertuples()))
    with pytest.raises(ValueError, match="row 2: smoker: 'often' is not yes or no"):
        model.predict(frame.assign(smoker=["no", "often", "no"]))


def test_scalars_of_numpy(model):
    row = {"age": np.int64(80), "smoker": np.True_, "admitted": np.datetime64("2024-08-22T10:30")}
    assert model.inputs(row).tolist() == X[:1]


def test_units():
    units = [
        "kg",
        "mg/dL",
        "µmol/l",
        "10^9/L",
        "x10E3/uL",
        "ml/min/1.73 m²",
        "%",
        "years",
        "°C",
        "kg/m2",
        "/min",
        "mmHg",
        "IU/l",
        "days",
    ]
    assert [unit for unit in units if not is_unit(unit)] == []
    others = ["30 days", "type 1", "fasting", "left", "day 2", "24 h", "yes/no", "2", "systolic"]
    assert [other for other in others if is_unit(other)] == []
