import tomllib

import pytest

from gossipd_study.drafts.column_draft import as_toml
from gossipd_study.drafts.drafting import draft
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.data.tables.own_scales import own_scales
from learner.job import columns


@pytest.fixture
def table(tmp_path):
    """A table with these columns, each a function of the row number."""

    def made(count=100, **makers):
        lines = [",".join(str(make(n)) for make in makers.values()) for n in range(count)]
        (tmp_path / "a.csv").write_text("\n".join([",".join(makers), *lines]))
        return read(str(tmp_path / "a.csv"))

    return made


def kinds(drafted):
    return {name: one.column.kind for name, one in drafted.items()}


def test_each_column_gets_its_kind(table):
    found = draft(table(
        patient_id=lambda n: 7919 * n % 10007,
        row=lambda n: n + 1,
        age=lambda n: 20 + n * 37 % 70,
        smoker=lambda n: "yn"[n % 2],
        ward=lambda n: ("north", "south", "icu")[n % 3],
        seen=lambda n: f"2024-03-{n % 28 + 1:02}",
        note=lambda n: f"text {n}",
        gap=lambda n: "",
        outcome=lambda n: n % 2,
    ), ["outcome"])  # fmt: skip
    assert kinds(found) == {
        "age": "number", "gap": "number", "note": "left out", "outcome": "yes/no",
        "patient_id": "left out", "row": "left out", "seen": "date", "smoker": "yes/no",
        "ward": "category",
    }  # fmt: skip
    assert found["outcome"].column.predict
    text = as_toml(found)
    assert '"note" = {kind = "left out"}  # 100 different texts' in text
    assert columns.read(tomllib.loads(text)["data"]["columns"])["ward"] == found["ward"].column


def test_the_scale_is_rounded_to_the_first_digit_of_the_spread(table):
    found = draft(table(sodium=lambda n: 132 + n % 9, y=lambda n: n % 2), ["y"])["sodium"].column
    assert (found.typical, found.spread) == (136, 3)


def test_rare_values_stay_with_their_owner(table):
    found = draft(table(ward=lambda n: "secret" if n < 9 else "ab"[n % 2], y=lambda n: n % 2), "y")
    assert found["ward"].column.values == ("a", "b")
    assert "secret" not in as_toml(found)


def test_what_few_patients_have_stays_with_their_owner(table):
    makers = {
        "patient_id": lambda n: n // 5,
        "ward": lambda n: "secret" if n < 45 else "open",
        "dose": lambda n: 700 + 10 * (n % 5) if n < 45 else "",
        "y": lambda n: n % 2,
    }
    found = draft(table(**makers), ["y"])
    assert found["ward"].column.values == ("open",)
    assert (found["dose"].column.typical, found["dose"].column.spread) == (0, 0)
    assert "fewer than 10 groups have a value" in str(found["dose"].remarks)
    allowed = draft(table(**makers), ["y"], least=9)
    assert allowed["ward"].column.values == ("open", "secret")
    assert allowed["dose"].column.typical == 720


@pytest.mark.parametrize(
    ("rows_of_patient", "least", "shown"), [(1, 10, {"age"}), (1, 301, set()), (2, 10, set())]
)
def test_figures_for_a_common_scale_count_patients(table, rows_of_patient, least, shown):
    made = table(300, patient=lambda n: n // rows_of_patient, age=lambda n: n % 70)
    wanted = {"patient": columns.Column("group"), "age": columns.Column("number")}
    assert own_scales(fit(made, wanted), least=least).keys() == shown


def test_units_come_from_the_name_or_the_cells(table):
    makers = {
        "weight (kg)": lambda n: 60 + n % 30,
        "height": lambda n: f"{150 + n % 37} cm",
        "y": lambda n: n % 2,
    }
    found = draft(table(**makers), ["y"])
    assert (found["weight"].column.unit, found["height"].column.unit) == ("kg", "cm")


def test_whole_numbers_may_be_classes_or_amounts(table):
    prices = table(rooms=lambda n: n % 5, price=lambda n: 9000 + 100 * (n % 3))
    with pytest.raises(Unclear, match="9000, 9100, 9200: classes or amounts"):
        draft(prices, ["price"])
    assert draft(prices, ["price"], "number")["price"].column.kind == "number"
    assert len(draft(prices, ["price"], "category")["price"].column.values) == 3


def test_nothing_can_be_predicted_from_a_wrong_column(table):
    with pytest.raises(Unclear, match="there is no column z; there are x, y"):
        draft(table(x=lambda n: n, y=lambda n: n % 2), ["z"])
    with pytest.raises(Unclear, match="only one value"):
        draft(table(x=lambda n: n, y=lambda n: "home"), ["y"])
