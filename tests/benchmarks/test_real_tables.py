"""The benchmark on real tables, with a made-up one."""

import numpy
import pytest

pandas = pytest.importorskip("pandas")

from benchmarks.real_tables import baselines  # noqa: E402
from benchmarks.real_tables.__main__ import Result, main  # noqa: E402
from benchmarks.real_tables.tables import Table, all_rows, write  # noqa: E402


def ward(count=400):
    random = numpy.random.default_rng(0)
    age, sites = random.normal(60, 10, count).round(), ["north ward", "south"]
    ill = age + random.normal(0, 5, count) > 60
    columns = {"site": random.choice(sites, count), "age": age, "y": numpy.where(ill, "Yes", "No")}
    return pandas.DataFrame(columns)


def test_no_patient_is_on_both_sides_and_no_row_is_lost(tmp_path):
    write(ward().assign(patient=lambda rows: rows.site + (rows.index // 4).astype(str)), tmp_path)
    test, south = (pandas.read_csv(tmp_path / name) for name in ("test.csv", "south.csv"))
    assert not set(test.patient) & set(south.patient)
    rows = all_rows(tmp_path)
    assert (len(rows), set(rows.site)) == (400, {"north_ward", "south"})


def test_the_c_index_counts_pairs_in_which_one_has_the_event_first():
    test = pandas.DataFrame({"y": ["yes", "no", "yes", "no"], "days": [1, 2, 3, 4]})
    risks = numpy.array([2.0, 3.0, 2.0, 0.0])
    found = baselines.figures(Table("t", time="days"), test, ["no", "yes"], risks)
    assert found == {"C-index": 2.5 / 4}


def test_each_bound_is_checked():
    pooled = {"AUROC": 0.8, "log loss": 0.5, "accuracy": 0.7}

    def misses(*figures):
        table, joint = (
            Table("t", least=(("accuracy", 0.6),)),
            dict(zip(pooled, figures, strict=True)),
        )
        return [miss.split()[1] for miss in Result(table, 2, 9, {}, pooled, {}, [joint]).misses()]

    assert misses(0.791, 0.514, 0.6) == []
    assert misses(0.789, 0.516, 0.59) == ["AUROC", "accuracy", "log"]


def test_a_table_is_measured(tmp_path, capsys):
    write(ward(), tmp_path / "ward")
    main(["--data", str(tmp_path), "--seeds", "1", "ward"])
    line = next(line for line in capsys.readouterr().out.splitlines() if "AUROC" in line).split()
    assert line[:3] == ["ward", "2", "301"]
    assert float(line[7]) == pytest.approx(float(line[5]), abs=0.02)
