"""The proposed matching of an owner's table, and shares that are far from the job's."""

import pytest

from gossipd_study.drafts.proposals import propose
from gossipd_study.drafts.proposals.units import conversion
from gossipd_study.drafts.shares import far_shares
from learner.data.tables.files.codebook import Entry
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.job import columns
from learner.job.columns import OwnTable
from learner.job.proposal import matching_of

SEX = {"kind": "yes/no", "shares": {"yes": 0.8}}
LABELLED = SEX | {"labels": {"yes": "male", "no": "female"}}
GRADES = {"kind": "category", "values": ["1", "2"], "labels": {"1": "low", "2": "high"}}
CHOL = {"typical": 240, "spread": 40}


@pytest.fixture
def table(tmp_path):
    def made(cells, rows=60):
        cells = {name: text.split() for name, text in cells.items()} | {"site": ["south"]}
        lines = [[*cells], *([one[n % len(one)] for one in cells.values()] for n in range(rows))]
        (tmp_path / "a.csv").write_text("\n".join(map(",".join, lines)))
        return read(str(tmp_path / "a.csv"))

    return made


@pytest.mark.parametrize(
    ("name", "cells", "heading", "factor", "is_asked"),
    [
        ("weight", {"Gewicht": "200 240 290"}, "Gewicht", None, False),
        ("chol", {"Cholesterin (mmol/l)": "5 6.2 7.4"}, "", None, True),
        ("chol", {"chol (mmol/l)": "5 6.2 7.4"}, "chol (mmol/l)", None, True),
        ("chol_ldl", {"chol_hdl": "200 240 290"}, "", None, True),
        ("y", {"T": "1 2 3"}, "", None, False),
        ("chol", {"v1": "200 240 290", "v2": "20 24 29"}, "", None, True),
        ("chol", {"v1": "200 240 290", "v2": "201 240 288"}, "", None, False),
        ("weight", {"Größe": "200 240 290"}, "", None, False),
        ("dose_day1", {"dose_day2": "1 2 3"}, "", None, False),
        ("weight", {"weight": "20 24 29"}, "weight", None, True),  # may be children
    ],
)
def test_names_and_units(table, name, cells, heading, factor, is_asked):
    (one,) = propose(table(cells), columns.read({name: CHOL}), OwnTable(), {}).matches
    assert (one.heading, one.factor, bool(one.doubts)) == (heading, factor, is_asked)


@pytest.mark.parametrize(
    ("column", "cells", "labels", "values", "is_asked"),
    [
        (LABELLED, "m w", {}, {"yes": "m", "no": "w"}, False),
        (LABELLED, "male female", {}, {}, False),
        (LABELLED, "0 1", {"0": "männlich", "1": "weiblich"}, {"yes": "0", "no": "1"}, False),
        (SEX, "2 2 2 1", {}, {}, False),
        (SEX, "2 1", {}, {}, False),
        (SEX, "0 0 0 0 1", {}, {}, False),  # may be other patients
        ({"kind": "yes/no", "predict": True}, "2 2 2 1", {}, {}, False),
        ({"levels": [1, 2, 3]}, "0 1 2", {}, {}, False),
        ({"kind": "category", "values": ["L", "M"]}, "L H", {}, {}, False),
        ({"kind": "category", "values": ["ileum", "colon"]}, "ilium colon", {}, {}, False),
        (GRADES, "1 2", {"1": "low", "2": "unknown"}, {}, True),
        (GRADES, "1 2", {"1": "high", "2": "highest"}, {"2": "1", "highest": "2"}, False),
        ({"kind": "category", "values": ["typical", "<5"]}, "atypical >5", {}, {}, False),
        ({"kind": "category", "values": ["f", "m"]}, "H M", {}, {}, False),  # hombre, mujer
    ],
)
def test_values(table, column, cells, labels, values, is_asked):
    job, here = columns.read({"x": column}), table({"x": cells})
    proposal = propose(here, job, OwnTable(), {"x": Entry("", labels)})
    assert (proposal.matches[0].values, bool(proposal.matches[0].doubts)) == (values, is_asked)
    if values:
        own = OwnTable(matching=matching_of(proposal))
        assert not matching_of(propose(here, job, own, {"x": Entry("", labels)}))
        assert not fit(here, job, own).problems


def test_unlisted_values_stay_apart_however_many_rows_have_them(table):
    job = columns.read({"x": GRADES})
    fitted = fit(table({"x": "1 2 2"}), job, OwnTable(values={"x": {"2": "1", "highest": "2"}}))
    assert fitted.values["x"][:2].tolist() == [1, -1]
    assert fitted.unlisted["x"].counts["highest"] == 40
    job = columns.read({"x": {"kind": "category", "values": ["I", "II"]}})
    fitted = fit(table({"x": "II III III IV"}), job)
    assert not fitted.problems
    assert "III (30 rows)" in str(fitted.notes[0])


@pytest.mark.parametrize(
    ("own", "jobs", "mass", "factor"),
    [
        ("g", "kg", 0, 0.001),
        ("Jahre", "months", 0, 12),
        ("g/L", "mg/dL", 0, 100),
        ("mg/dl", "µmol/l", 113.12, 88.4017),
        ("mg/dl", "mmol/l", 0, None),
        ("°F", "°C", 0, None),
    ],
)
def test_conversions(own, jobs, mass, factor):
    assert conversion(own, jobs, mass) == factor


@pytest.mark.parametrize(
    "column",
    [
        SEX,
        {"levels": [0, 1], "typical": 0.8},
        {"kind": "category", "values": ["0", "1"], "shares": {"0": 0.2, "1": 0.8}},
    ],
)
def test_a_far_share_is_named_unless_chance_explains_it(table, column):
    def said(cells, rows):
        return "".join(
            map(str, far_shares(fit(table({"x": cells}, rows), columns.read({"x": column}))))
        )

    assert "in 20 % of your rows, about 80 % in the job" in said("0 0 0 0 1", 60)
    assert not said("0 0 0 0 1", 5)
    assert not said("0 1 1", 60)
