"""Seeded studies with a planted patient, and what a site can work out about that patient.

The search knows nothing of how gossipd protects figures. It subtracts a site's own rows, or an
earlier run, from what the site gets, and compares the rest with the patient's values.
"""

import csv
import json
import math
import random
import re
from dataclasses import dataclass

from gossipd_study.commands.results import shown
from learner.job.reading import job_from_table

LIMIT = 10  # the default of share.least_records
SITES = ("North", "South", "Lake", "East", "West")
# The other patients' numbers have one decimal, so no sum of theirs gives one of these.
PLANTED = {"weight": 103.6173, "lab": 7.31947, "dose": 41.8291, "phone": 5_551_237}
SIZES = {"weight": 78, "lab": 5, "dose": 30, "phone": 5e6}  # totals count in these
KINDS = (
    "only death",
    "one of two deaths",
    "only patient",
    "only lab value",
    "only lab value of a death",
    "only dose",
    "only one in a ward",
    "death at a small site",
    "median phone",
)


@dataclass
class World:
    """The last row of the second site is the planted patient."""

    kind: str
    regression: str
    tables: dict[str, list[dict]]

    @property
    def readers(self):
        return [site for site in self.tables if site != SITES[1]]

    @property
    def job(self):
        columns = {name: {"typical": size, "spread": size} for name, size in SIZES.items()}
        columns["ward"] = {"kind": "category", "values": ["a", "b", "c"]}
        columns["died"] = {"kind": "yes/no", "predict": True}
        statistics = {"only": True, "table_one": True, "regression": self.regression}
        if self.regression == "cox":
            columns["died"]["events"] = ["yes"]
            columns["days"] = {"predict": True, "typical": 450, "spread": 500}
            statistics |= {"curves": True, "curves_by": "ward"}
        table = {
            "model": {"name": "table"},
            "data": {"source": "own", "columns": columns},
            "partition": {"kind": "none"},
            "study": {"sites": list(self.tables), "closed": True},
            "statistics": statistics,
        }
        return job_from_table(table, source="the test")

    def write(self, site, folder):
        path = folder / f"{site}.csv"
        with path.open("w", newline="") as file:
            writer = csv.DictWriter(file, list(self.tables[site][0]))
            writer.writeheader()
            writer.writerows(self.tables[site])
        return path


def patients(draw, count, deaths):
    return [
        {
            "weight": round(draw.gauss(78, 12), 1),
            "lab": round(draw.gauss(5, 2), 1),
            "dose": round(draw.uniform(1, 60), 1),
            "phone": draw.randrange(200_000, 900_000) * 10,
            "ward": "abc"[row % 3],
            "days": draw.randrange(1, 900),
            "died": "yes" if row < deaths else "no",
        }
        for row in range(count)
    ]


def planted_patient():
    return PLANTED | {"ward": "c", "days": 333, "died": "yes"}


def world_of(seed):
    """Each 36 seeds in a row have every kind with two to five sites."""
    draw = random.Random(seed)
    kind = KINDS[seed % len(KINDS)]
    founder, home, *others = SITES[: 2 + seed % 4]
    tables = {founder: patients(draw, draw.randint(90, 150), draw.randint(33, 45))}
    for site in (home, *others):
        count = draw.choice([3, 8, 70, 90]) if site != home else draw.randint(70, 90)
        tables[site] = patients(draw, count, draw.choice([0, 2, count // 2, count // 2]))
    partners = [row for site in (home, *others) for row in tables[site]]
    for row in partners:
        if kind in ("only death", "one of two deaths"):
            row["died"] = "no"
        elif kind == "only lab value" or (kind.endswith("of a death") and row["died"] == "yes"):
            row["lab"] = ""
        elif kind == "only dose":
            row["dose"] = 0
        elif kind == "only one in a ward":
            row["ward"] = draw.choice("ab")
    if kind == "one of two deaths":
        partners[-1]["died"] = "yes"
    elif kind == "only patient":
        tables[home] = []
    elif kind == "death at a small site":
        tables[home] = patients(draw, draw.randint(10, 25), 0)
    elif kind == "median phone":
        if (len(tables[founder]) + len(partners)) % 2:
            tables[founder].pop()
        for index, row in enumerate(tables[founder] + partners):
            row["phone"] = 5_551_230 + (-1) ** index * draw.randrange(10, 300_000) * 10
    tables[home].append(planted_patient())
    return World(kind, draw.choice(["logistic", "logistic", "cox"]), tables)


def planted_among(numbers):
    """Return the columns whose planted value is one of these numbers."""
    return {
        name
        for number in numbers
        for name, value in PLANTED.items()
        if math.isclose(number, value, rel_tol=1e-8)
    }


def _in_group(rows, group):
    outcome = {"event": "yes", "censored": "no"}.get(group, group)
    return [row for row in rows if outcome in ("all", row["died"])]


def sums_of(answer, world):
    """Return Table 1's count, sum and sum of squares by column and group.

    A reader can try each withheld number of missing values, so it is given the right one."""
    table = answer["table_one"] or {"columns": []}
    everyone = [row for rows in world.tables.values() for row in rows]
    sums = {}
    for column in table["columns"]:
        name = column["column"]
        for group, summary in zip(table["groups"], column["summaries"], strict=False):
            if summary:
                count = sum(row[name] != "" for row in _in_group(everyone, group))
                squares = summary["deviation"] ** 2 * (count - 1) + count * summary["mean"] ** 2
                sums[name, group] = (count, count * summary["mean"], squares)
    return sums


def _values_behind(count, total, squares):
    """Return a sum and, if it is of two numbers, both of them."""
    if count != 2:
        return [total]
    gap = math.sqrt(max(0, 2 * squares - total**2))
    return [total, (total + gap) / 2, (total - gap) / 2]


def leaks_between(before, after):
    """Return the planted values in the difference of two results of `sums_of`."""
    numbers = []
    for key in before.keys() & after.keys():
        difference = [new - old for new, old in zip(after[key], before[key], strict=True)]
        numbers += _values_behind(*difference)
    return planted_among(numbers)


def _counts_less_own(answer, own):
    """Yield each printed count less the reader's own rows, with its name."""
    if table := answer["table_one"]:
        if table["records"][0] != answer["records"]:  # it has the complete rows only
            own = [row for row in own if row["lab"] != ""]
        for index, group in enumerate(table["groups"]):
            rows = _in_group(own, group)
            yield group, table["records"][index] - len(rows)
            for column in table["columns"]:
                name = column["column"]
                lines = {line["value"]: line["rows"][index] for line in column["counts"]}
                lines[""] = column["missing"][index]
                hidden = table["records"][index] - len(rows)
                for value, count in lines.items():
                    if count is not None:
                        rest = count - sum(row[name] == value for row in rows)
                        hidden -= rest
                        yield f"{name}={value} in {group}", rest
                yield f"the other lines of {name} in {group}", hidden


def _events_less_own(answer, own):
    for curve in (answer["curves"] or {"curves": []})["curves"]:
        rows = [row for row in own if row["ward"] == curve["value"]]
        for key, group in (("records", "all"), ("events", "yes")):
            if curve[key] is not None:
                yield f"{key} of curve {curve['value']}", curve[key] - len(_in_group(rows, group))
    fit = answer["regression_fit"]
    if fit and fit["events"] is not None and not fit["left_out"]:
        yield "events of the regression", fit["events"] - len(_in_group(own, "yes"))


def leaks_in(answer, world, reader):
    """Return what a site learns of single patients from a result of job.results and its text."""
    own = world.tables[reader]
    text = json.dumps(answer) + shown(answer)
    printed = map(float, re.findall(r"\d+\.?\d*", text))
    leaks = {f"{name} is printed" for name in planted_among(printed)}

    pooled = sums_of(answer, world)
    own_sums = {}
    for name, group in pooled:
        values = [row[name] for row in _in_group(own, group) if row[name] != ""]
        own_sums[name, group] = (len(values), sum(values), sum(value**2 for value in values))
    leaks |= {f"{name} follows from Table 1" for name in leaks_between(own_sums, pooled)}
    for name, count in (*_counts_less_own(answer, own), *_events_less_own(answer, own)):
        if 0 < count < LIMIT:
            leaks.add(f"{name} has {count} records of the others")

    fit = answer["regression_fit"] or {"failure": ""}
    terms = [term["term"] for term in answer["regression"]]
    for site, rows in world.tables.items():
        if len(_in_group(rows, "yes")) < LIMIT:
            if f"site={site}" in terms:
                leaks.add(f"{site} has an intercept")
            has_complete_rows = any(row["lab"] != "" for row in rows)
            if has_complete_rows and site in " ".join([*answer["notes"], fit["failure"]]):
                leaks.add(f"{site} is named")
    return leaks
