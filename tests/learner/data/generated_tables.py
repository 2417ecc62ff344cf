"""Awkward tables from a seed, and what their owner would ask `gossipd init` for."""

import csv
import gzip
import io
import json
import random
import zipfile
from dataclasses import dataclass
from datetime import date, timedelta

import pyarrow
import pyarrow.parquet

from tests.table_variants import workbook

HEADINGS = (
    "age", "Age", "AGE ", "age (years)", "age (months)", "a_g_e", "Serum\ncreatinine",
    "Serum\r\ncreatinine (mg/dl)", "two  spaces", "tab\there", "no\u00a0break", "zero\u200bwidth",
    "", " ", "weight [kg]", "(kg)", "[1]", "Death (5 years)", "Death (30 days)", "Death",
    "a (b) (c)", "a (b)", "a (b) (kg)", "Age (years)", "age\n(years)", "zerowidth", "\u200b",
    'say "ah"', "it's", "back\\slash", "a.b", "a.b.c", "a=b", "a, b", "a; b", "# beats",
    "%", "€", "Größe", "GRÖSSE", "возраст", "年齢", "العمر", "ﬁt", "fit", "e\u0301", "é", "🫁",
    "kind", "predict", "patient_id", "name", "x" * 150, "Q1", "1st", "column 2", "مي\u200cخواهم",
)  # fmt: skip
WORDS = (
    ("female", "male", "Female", "MALE", " male "),
    ("north", "south", "east"),
    ("a b", "a  b", "A b", "a\u00a0b", "c"),
    ("two\nlines", "one line", "zero\u200bwidth"),
    ('5" nail', "it's", "a, b", "a; b", "back\\slash", "#1"),
    ("мужской", "Женский", "女", "ذكر"),
    ("none", "None", "mild", "severe"),
    ("1", "1.0", "2", "many", "some", "few"),
    ("<5", ">5", "5-10", "5+"),
    ("01", "02", "1", "10"),
    ("Straße", "STRASSE", "ﬁt", "fit"),
    ("yes", "no", "unknown"),
    ("f", "m"),
    ("one", "One"),
)
ANSWERS = (("yes", "no"), ("Yes", "NO", "yes"), (1, 0), (True, False), ("Checked", "Unchecked"))
PROSE = ("pain", "in", "the", "left", "Chest", "since", "Monday,", "no", "fever.", "übel", "38.5")
GAPS = (None, None, "NA", "?", "\\N")
FORMS = ("csv", "csv", "semicolons", "tsv", "csv.gz", "zip", "xlsx", "parquet", "jsonl")
ROWS = (1, 3, 8, 15, 30, 30, 45, 45, 60, 60, 90, 150)


def _one_of(rng, values):
    """Draws some values far more often than others."""
    weights = [rng.choice((1, 1, 1, 1, 0.05)) for _ in values]
    return lambda _: rng.choices(values, weights)[0]


def _numbers(rng):
    size = rng.choice((1e-9, 1, 1, 100, 1e12))
    return rng.choice((
        lambda _: float(f"{rng.gauss(1, 1) * size:.5g}"),
        lambda _: round(rng.gauss(1e6, 0.01), 4),
        lambda _: round(rng.lognormvariate(0, 3), 2),
        lambda _: rng.randint(18, 95),
        lambda _: -rng.randint(0, 400),
        lambda _: round(rng.expovariate(0.01), 1) * (rng.random() < 0.1),
        lambda row: 1e9 if row == 7 else round(rng.random(), 2),
        lambda _: f"{rng.randint(40, 120)} kg",
        lambda _: f"{rng.randint(0, 100)}%",
        lambda _: rng.choice(("<0.1", f"{rng.random() * 9:.1f}", f"{rng.random():.2f}")),
    ))  # fmt: skip


def _codes(rng):
    return _one_of(rng, rng.choice(((1, 2), (0, 1, 2), (5,), (0.5, 1.5), (1, 2, 999), (-1, 1))))


def _dates(rng):
    write = rng.choice((lambda day: day, str, lambda day: int(f"{day:%Y%m%d}")))
    first, span = rng.choice(((1930, 30_000), (2024, 300), (2024, 0)))
    return lambda _: write(date(first, 1, 1) + timedelta(rng.randint(0, span)))


def _others(rng):
    return rng.choice((
        lambda _: " ".join(rng.choices(PROSE, k=rng.randint(3, 9))),
        lambda _: f"ward {int(rng.paretovariate(0.5))}",
        lambda row: f"P{row // 3:04}",
        lambda row: row + 1,
        lambda row: f"{row * 7919:06}",
        lambda _: None,
        lambda row: "pending" if row % 31 == 5 else round(rng.gauss(5, 2), 1),
        lambda row: "later" if row % 31 == 5 else str(date(2020, 1, 1) + timedelta(row)),
    ))  # fmt: skip


def _words(rng):
    return _one_of(rng, rng.choice(WORDS))


def _answers(rng):
    return _one_of(rng, rng.choice(ANSWERS))


def _times(rng):
    return lambda _: rng.randint(0, 3000)


INPUTS = (_numbers, _numbers, _codes, _dates, _others, _words, _words, _answers)
TARGETS = {
    "class": lambda rng: [rng.choice((_words, _answers, _codes))],
    "value": lambda rng: [_numbers] * rng.randint(1, 2),
    "labels": lambda _: [_answers, _answers],
    "survival": lambda rng: [rng.choice((_answers, _answers, _codes, _words)), _times],
    "anything": lambda rng: rng.choices(INPUTS, k=rng.randint(1, 2)),
}


@dataclass(frozen=True)
class Case:
    """A table, and the flags of `init`."""

    headings: list[str]
    rows: list[list[object]]
    form: str
    predict: list[str]
    time: str
    events: list[str]
    kind: str
    least: int

    def save(self, folder):
        ending = "CSV" if self.form == "semicolons" else self.form
        path = folder / f"ward.{ending}"
        path.write_bytes(self._contents())
        return path

    def _contents(self):
        if self.form == "xlsx":
            return workbook([self.headings, *self.rows])
        if self.form == "jsonl":
            records = (dict(zip(self.headings, row, strict=True)) for row in self.rows)
            return "".join(json.dumps(record, default=str) + "\n" for record in records).encode()
        packed = io.BytesIO()
        if self.form == "parquet":
            columns = [_array(cells) for cells in zip(*self.rows, strict=True)]
            pyarrow.parquet.write_table(pyarrow.table(columns, names=self.headings), packed)
            return packed.getvalue()
        text = io.StringIO(newline="")
        separator = {"semicolons": ";", "tsv": "\t"}.get(self.form, ",")
        csv.writer(text, delimiter=separator).writerows([self.headings, *self.rows])
        raw = text.getvalue().encode()
        if self.form == "zip":
            with zipfile.ZipFile(packed, "w") as archive:
                archive.writestr("ward.csv", raw)
            return packed.getvalue()
        return gzip.compress(raw) if self.form == "csv.gz" else raw


def _array(cells):
    if len({type(cell) for cell in cells if cell is not None}) > 1:
        cells = [None if cell is None else str(cell) for cell in cells]
    return pyarrow.array(cells)


def generated(seed):
    """The same case for the same seed."""
    rng = random.Random(seed)
    task, form, count = rng.choice([*TARGETS]), rng.choice(FORMS), rng.choice(ROWS)
    targets = TARGETS[task](rng)
    makers = [*targets, *rng.choices(INPUTS, k=rng.choice((1, 2, 4, 8)))]
    # Headings that stand near each other in HEADINGS collide.
    first = rng.randrange(len(HEADINGS))
    near = [HEADINGS[(first + step) % len(HEADINGS)] for step in range(rng.choice((12, 50)))]
    headings = rng.sample(near, len(makers))
    if rng.random() < 0.1 and form != "jsonl":
        headings[-1] = rng.choice(headings)
    columns = []
    for maker in makers:
        draw, gap, share = (
            maker(rng),
            rng.choice(GAPS),
            rng.choice((0, 0, 0, 0, 0, 0.1, 0.1, 0.1, 0.9)),
        )
        columns.append([gap if rng.random() < share else draw(row) for row in range(count)])
    typed = [" ".join(heading.split()) for heading in headings[: len(targets)]]
    order = rng.sample(range(len(makers)), len(makers))
    return Case(
        headings=[headings[place] for place in order],
        rows=[[columns[place][row] for place in order] for row in range(count)],
        form=form,
        predict=typed[:1] if task == "survival" else typed,
        time=typed[1] if task == "survival" else "",
        events=[str(columns[0][0])] if task == "survival" and rng.random() < 0.5 else [],
        kind=rng.choice(("category", "number")) if rng.random() < 0.15 else "",
        least=rng.choice((10, 10, 10, 0, 3)),
    )
