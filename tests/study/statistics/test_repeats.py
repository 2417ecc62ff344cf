"""Which totals of a new run differ from earlier ones by only a few records."""

import csv
import io
import random

import numpy as np
import pytest

from gossipd_study.statistics.repeats.near_totals import differences
from gossipd_study.statistics.repeats.record_hashes import RecordHashes, SiteRecords
from gossipd_study.statistics.rows import read_rows
from gossipd_study.statistics.site_table import SiteTable
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table

LIMIT = 10
NUMBERS = ("age", "weight", "weight_2")


def ward(count=200, seed=0):
    draw = random.Random(seed)
    rows = []
    for number in range(count):
        row = {"id": f"p{seed}-{number}", "exported": "May", "age": round(draw.gauss(62, 11))}
        row["weight"] = row["weight_2"] = round(draw.gauss(78, 12), 1)
        for name in ("died", "hiv", "arm", "readmitted"):
            row[name] = row[f"{name}_2"] = draw.choice(["yes", "no"])
        row["rare"] = "yes" if number in (3, 5, 8) else "no"
        row["rare_2"] = "yes" if number in (11, 12) else "no"
        rows.append(row)
    return rows


def flipped(rows, name, count=1):
    """Turn the first few "no" of a column into "yes"."""
    chosen = [row["id"] for row in rows if row[name] == "no"][:count]
    return [row | {name: "yes"} if row["id"] in chosen else row for row in rows]


def without(rows, name):
    return [{key: cell for key, cell in row.items() if key != name} for row in rows]


@pytest.fixture
def read(tmp_path):
    def read(rows, outcome="died", inputs=("age", "weight", "hiv"), **statistics):
        path = tmp_path / "ward.csv"
        with path.open("w", newline="") as file:
            writer = csv.DictWriter(file, list(rows[0]))
            writer.writeheader()
            writer.writerows(rows)
        columns = {"id": {"kind": "group"}, outcome: {"kind": "yes/no", "predict": True}}
        for name in inputs:
            columns[name] = {"typical": 70, "spread": 15}
            if name not in NUMBERS:
                values = sorted({row[name] for row in rows} - {"", "typo"})
                columns[name] = {"kind": "category", "values": values}
        table = {
            "model": {"name": "table"},
            "data": {"source": "own", "columns": columns},
            "study": {"sites": ["North", "South"]},
            "statistics": {"only": True, "table_one": True} | statistics,
        }
        job = job_from_table(table, source="the test")
        site_table = SiteTable.read(job, str(path), OwnTable())
        return SiteRecords.of_table(job, site_table, read_rows(job, str(path), OwnTable()), LIMIT)

    return read


def compared(now, *earlier):
    stored = [RecordHashes.from_files(*site.hashes.to_files()) for site in earlier]
    return differences(now, stored, LIMIT)


ROWS = ward()
FIRST, *REST = ROWS
EXPORTS = {
    "in another order": (ROWS[::-1], 0, 0),
    "with another unused column": ([row | {"exported": "June"} for row in ROWS], 0, 0),
    "with other notation": ([row | {"age": f"{row['age']}.0"} for row in ROWS], 0, 0),
    "with a row that lacks the outcome": ([*ROWS, FIRST | {"id": "q", "died": ""}], 0, 0),
    "with a row like another": ([*ROWS, FIRST | {"id": "q"}], 1, 0),
    "with one patient's visits": ([*ROWS, *(row | {"id": "q"} for row in ward(30, 1))], 1, 0),
    "with a corrected cell": ([FIRST | {"weight": 40.1}, *REST], 1, 1),
    "with an emptied cell": ([*REST, FIRST | {"age": "NA"}], 1, 1),
    "without a row": (REST, 0, 1),
}


@pytest.mark.parametrize(("rows", "new", "gone"), EXPORTS.values(), ids=EXPORTS)
def test_only_what_reaches_a_total_counts(read, rows, new, gone):
    before = read(ROWS)
    now = read(rows)
    (difference,) = compared(now, before)
    assert (difference.new, difference.gone) == (new, gone)
    assert (difference.near.records if difference.near else 0) == max(new, gone)
    assert (now.hashes.digest == before.hashes.digest) == (not new and not gone)


@pytest.mark.parametrize("count", [1, 9])
@pytest.mark.parametrize("export", ["the same", "shuffled, without the old outcome"])
def test_another_outcome_shows_whole_records(read, count, export):
    rows = flipped(ROWS, "died_2", count)
    before = read(rows)
    if export != "the same":
        rows = random.Random(1).sample(without(rows, "died"), len(rows))
    (difference,) = compared(read(rows, "died_2"), before)
    assert difference.is_same_source
    assert (difference.near.records, difference.near.column) == (count, "")
    assert {"“age”", "“hiv”", "“weight”"} <= set(difference.near.shows)


def test_a_sites_only_death_shows_if_the_other_outcome_has_none(read):
    rows = flipped([row | {"died": "no", "died_2": "no"} for row in ROWS], "died")
    (difference,) = compared(read(rows, "died_2"), read(rows))
    assert difference.near.records == 1


def test_another_arm_shows_whole_records(read):
    rows = flipped(ROWS, "arm_2", 2)
    before = read(rows, inputs=("age", "arm"), compare="arm")
    (difference,) = compared(read(rows, inputs=("age", "arm_2"), compare="arm_2"), before)
    assert (difference.records, difference.near.records) == (0, 2)
    assert "“arm_2”" in difference.near.subset


@pytest.mark.parametrize("arm", ["", "typo"])
@pytest.mark.parametrize("compares_first", [False, True])
def test_a_record_in_no_arm_is_the_difference_to_a_study_without_arms(read, arm, compares_first):
    rows = [FIRST | {"arm": arm}, *REST]
    plans = [read(rows, inputs=("age", "arm")), read(rows, inputs=("age", "arm"), compare="arm")]
    (difference,) = compared(*(plans if compares_first else plans[::-1]))
    assert difference.near.records == 1


@pytest.mark.parametrize("regresses_first", [False, True])
def test_an_incomplete_record_is_the_difference_to_a_study_without_regression(
    read, regresses_first
):
    rows = [FIRST | {"age": ""}, *REST]
    plans = [read(rows), read(rows, regression="logistic")]
    (difference,) = compared(*(plans if regresses_first else plans[::-1]))
    assert (difference.near.records, difference.near.column) == (1, "")


@pytest.mark.parametrize("name", ["hiv", "weight"])
@pytest.mark.parametrize("is_kept", [False, True])
def test_a_column_like_an_earlier_one_shows_its_few_other_values(read, name, is_kept):
    rows = flipped([FIRST | {"weight_2": 99.9}, *REST], "hiv_2")
    inputs = ("age", f"{name}_2", name) if is_kept else ("age", f"{name}_2")
    (difference,) = compared(read(rows, inputs=inputs), read(rows, inputs=("age", name)))
    near = difference.near
    assert (near.records, near.column, near.earlier_column) == (1, f"“{name}_2”", f"“{name}”")


@pytest.mark.parametrize("name", ["arm", "hiv", "weight"])
def test_a_shuffled_export_without_the_old_column_hides_nothing(read, name):
    """Age, readmission and the outcome are all that is left to tell the rows apart."""

    def plan(column):
        return {"inputs": ("age", "readmitted", column), "compare": column * (name == "arm")}

    first, *rest = flipped(flipped(ward(600), "arm_2"), "hiv_2")
    rows = [first | {"weight_2": 99.9}, *rest]
    export = random.Random(1).sample(without(rows, name), len(rows))
    (difference,) = compared(read(export, **plan(f"{name}_2")), read(rows, **plan(name)))
    assert difference.is_same_source
    assert difference.near.records == 1
    assert f"“{name}_2”" in difference.near.shows


@pytest.mark.parametrize(("before", "now"), [(1, 4), (3, 7), (8, 17)])
def test_a_wider_definition_of_a_rare_value_is_near(read, before, now):
    rows = [row | {"hiv": "no", "hiv_2": "no"} for row in ROWS]
    rows = flipped(flipped(rows, "hiv", before), "hiv_2", now)
    (difference,) = compared(read(rows, inputs=("age", "hiv_2")), read(rows, inputs=("age", "hiv")))
    assert difference.near.column == "“hiv_2”"


def test_a_regression_shows_all_its_columns_if_one_of_them_differs(read):
    rows = flipped(ROWS, "hiv_2")
    before = read(rows, inputs=("age", "hiv"), regression="logistic")
    (difference,) = compared(read(rows, inputs=("age", "hiv_2"), regression="logistic"), before)
    assert difference.near.shows == ("“age”", "“died”", "“hiv_2”")


def test_another_cut_shows_the_records_between_the_two(read):
    def cut_at(age):
        return [row | {"band": f"under {age}" if row["age"] < age else "older"} for row in rows]

    rows = [FIRST | {"age": 49.5}, *REST]
    inputs = ("weight", "band")
    (difference,) = compared(read(cut_at(50), inputs=inputs), read(cut_at(49.2), inputs=inputs))
    assert (difference.near.records, difference.near.column) == (1, "“band”")


def test_rewritten_columns_do_not_hide_one_death(read):
    later = [row | {"age": row["age"] + 1} for row in flipped(ROWS, "died")]
    inputs = ("age", "hiv", "arm")  # which do not tell the rows apart
    (difference,) = compared(read(later[::-1], inputs=inputs), read(ROWS, inputs=inputs))
    assert difference.is_same_source
    assert (difference.near.records, difference.near.column) == (1, "")


def test_many_new_records_do_not_hide_the_only_new_one_with_a_value(read):
    added = flipped([row | {"hiv": "no"} for row in ward(100, seed=1)], "hiv")
    (difference,) = compared(read(ROWS + added), read(ROWS))
    assert (difference.records, difference.near.records) == (100, 1)
    assert (difference.near.column, difference.near.value) == ("“hiv”", "“yes”")


HARMLESS = {
    "many new records": (ROWS + ward(120, seed=1), {}),
    "other records": (ward(seed=2), {}),
    "an unrelated outcome": (ROWS, {"outcome": "readmitted"}),
    "an outcome that differs by many": (flipped(ROWS, "died_2", 40), {"outcome": "died_2"}),
    "a further column": (ROWS, {"inputs": ("age", "weight", "hiv", "arm")}),
    "fewer columns": (ROWS, {"inputs": ("age",)}),
    "a regression": (ROWS, {"regression": "logistic"}),
    "arms": (ROWS, {"inputs": ("age", "weight", "hiv", "arm"), "compare": "arm"}),
}


@pytest.mark.parametrize(("rows", "plan"), HARMLESS.values(), ids=HARMLESS)
def test_large_differences_are_not_near(read, rows, plan):
    (difference,) = compared(read(rows, **plan), read(ROWS))
    assert difference.near is None


@pytest.mark.parametrize("plan", [{"inputs": ("age", "rare", "rare_2")}, {"outcome": "readmitted"}])
def test_two_small_cells_are_not_near_just_because_they_are_small(read, plan):
    first = {"inputs": ("age", "rare")}
    (difference,) = compared(read(ROWS, **first | plan), read(ROWS, **first))
    assert difference.near is None


def test_an_approved_difference_is_not_found_again(read):
    rows = flipped(ROWS, "died_2")
    earlier = [read(rows[1:]), read(rows), read(rows, "died_2")]
    now = read(rows, "died_2", inputs=("age", "weight", "hiv", "arm"))
    assert [(each.records, each.near) for each in compared(now, *earlier)] == [(0, None)] * 3


def test_another_table_with_the_same_headings_is_another_source(read):
    (difference,) = compared(read(ward(seed=2)), read(ROWS))
    assert not difference.is_same_source


def test_without_the_cells_another_arm_is_still_found(read):
    rows = flipped(ROWS, "arm_2")
    of_rows, _ = read(rows, inputs=("age", "arm"), compare="arm").hashes.to_files()
    restored = [RecordHashes.from_files(of_rows, b"")]
    (same,) = differences(read(rows, inputs=("weight", "arm"), compare="arm"), restored, LIMIT)
    assert (same.records, same.near) == (0, None)
    (other,) = differences(read(rows, inputs=("age", "arm_2"), compare="arm_2"), restored, LIMIT)
    assert other.near.records == 1


def as_release_4_wrote(site):
    hashes = site.hashes
    file = io.BytesIO()
    np.savez(
        file,
        format=1,
        rows=hashes.rows,
        patients=hashes.patients.astype(np.int32),
        outcomes=hashes.outcomes.astype(np.int16),
        left_out=hashes.left_out % 2 == 1,
        headings=np.array(hashes.headings, str),
    )
    return RecordHashes.from_files(file.getvalue(), b"")


def test_hashes_of_the_release_before_still_guard_records_and_outcomes(read):
    rows = flipped([FIRST | {"age": ""}, REST[0] | {"arm": ""}, *REST[1:]], "died_2")
    plan = {"inputs": ("age", "weight", "arm"), "compare": "arm", "regression": "logistic"}
    earlier = [as_release_4_wrote(read(each, **plan)) for each in (rows, rows[:-1])]
    repeated = differences(read(rows, **plan), earlier, LIMIT)
    assert [(each.records, each.near) for each in repeated] == [(0, None)] * 2
    amended, _ = differences(read(rows, "died_2", **plan), earlier, LIMIT)
    assert amended.near.records == 1


@pytest.mark.parametrize("data", [b"", b"PK", b"no archive"])
def test_damaged_hashes_are_not_compared(read, data):
    assert differences(read(ROWS), [RecordHashes.from_files(data, b"")], LIMIT) == [None]
