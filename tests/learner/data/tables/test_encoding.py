"""Training and `gossipd.load` make the same inputs of every kind of column."""

import numpy as np
import pytest

from gossipd.inputs.columns import continuous, input_names, row_inputs, width
from gossipd.inputs.words import bucket, words
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.data.tables.samples import inputs
from learner.errors import LearnerError
from learner.job import columns
from learner.schema import SchemaError

JOB = {
    "a": {"typical": 60, "spread": 20},
    "b": {"typical": 1.5, "spread": 1, "levels": [1, 2], "flag": True},
    "c": {"typical": 1, "spread": 2, "log_around": 4, "flag": True},
    "d": {"kind": "date", "typical": 8900, "spread": 100, "flag": True},
    "e": {"kind": "yes/no"},
    "f": {"kind": "yes/no", "shares": {"yes": 0.25}, "flag": True},
    "g": {"kind": "category", "values": ["x", "None"]},
    "h": {
        "kind": "category",
        "values": ["x", "1"],
        "shares": {"x": 0.5},
        "buckets": 3,
        "flag": True,
    },
    "i": {"kind": "text", "buckets": 16, "flag": True},
    "j": {"spread": 0, "flag": True},
}
ROWS = [
    ["80", "1", "0", "2024-05-14", "yes", "no", "x", "X", "Pain, pain in the knee", "7"],
    ["", "", "", "", "", "", "", "", "", ""],
    ["1e9", "2", "1e300", "20240514", "0.0", "Checked", "none", "1.0", "膝の痛み", "NA"],
    ["none", "3", "-3", "45426", "n/a", "1", "z", "other", "None", "-1"],
]


@pytest.fixture
def found(tmp_path):
    lines = [",".join(f'"{cell}"' for cell in [*row, "k"]) for row in [[*JOB], *ROWS]]
    (tmp_path / "a.csv").write_text("\n".join([lines[0].replace('"k"', "id"), *lines[1:]]))
    return fit(read(str(tmp_path / "a.csv")), columns.read(JOB), is_split=False)


def test_one_row_gives_the_inputs_of_training(found):
    x = inputs(found, np.ones(len(ROWS), bool))
    assert x.shape[1] == width(JOB) == len([*input_names(JOB)])
    assert np.allclose(x, [row_inputs(JOB, dict(zip(JOB, row, strict=True))) for row in ROWS])


def test_what_the_inputs_are():
    row = {"b": 2, "c": np.e - 1, "f": "yes", "h": "new", "i": "Knee, knee!", "j": 5}
    found = dict(zip(input_names(JOB), row_inputs(JOB, row), strict=True))
    assert {name: value for name, value in found.items() if abs(value) > 1e-9} == {
        "b": 0.5,
        "d missing": 1,
        "f": 0.75,
        "h=x": -0.5,
        f"h #{bucket('new', 3)}": 1,
        f"i #{bucket('knee', 16)}": 1,
    }
    assert [[*found][place] for place in continuous(JOB)] == ["a", "c", "d", "j"]


def test_words_of_any_script_and_their_hash_never_change():
    assert words("Straße, KNEE-pain 2x") == ["strasse", "knee", "pain", "2x"]
    assert words("膝の痛み ok 痛") == ["膝の", "の痛", "痛み", "ok", "痛"]
    assert words("घुटने में दर्द") == ["घुटने", "में", "दर्द"]
    assert bucket("123456789", 1 << 32) == 0xCBF43926  # the check value of CRC-32


def test_inputs_beyond_the_memory_are_refused_with_advice(found, monkeypatch):
    monkeypatch.setattr(
        "learner.data.tables.samples.beyond_memory", lambda needed: f"{needed} bytes"
    )
    with pytest.raises(LearnerError, match="each bucket is an input: give the job fewer"):
        inputs(found, np.ones(len(ROWS), bool))


@pytest.mark.parametrize(
    ("column", "message"),
    [
        ({"kind": "text"}, "needs buckets"),
        ({"buckets": 8}, "only a column of kind category or text or picture has"),
        ({"log_around": 3, "predict": True}, "a predicted column has no log_around"),
        ({"spread": 0, "predict": True}, "spread must be above 0"),
        ({"kind": "yes/no", "shares": {"yes": "x"}}, "numbers from 0 to 1"),
        ({"kind": "category", "values": ["a"], "shares": {"b": 0.5}}, "not in values"),
    ],
)
def test_keys_that_do_not_fit_a_column_are_refused(column, message):
    with pytest.raises(SchemaError, match=message):
        columns.read({"x": column})
