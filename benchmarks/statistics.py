"""A study's statistics through real daemons, beside statsmodels and lifelines on the pooled rows.

    python -m benchmarks.statistics --data DIR [--only NAME …] [--rows N]

heart: DIR/heart, with the drafted training and evaluation.
cancer: DIR/breast-cancer-survival, Cox regression.
counts: the RAND health insurance data of statsmodels, with a column moved to a million and a value
    that only the last site has.
large: only a logistic regression, on N generated rows at three sites.

CPU seconds are those of the daemons and their children, from their start. The exit code is 1 if the
sites' answers differ, a count is not the pooled one, fewer than five digits agree, or a site of
heart takes more than 40 CPU seconds.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
import warnings
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas
import statsmodels.api as sm

from benchmarks.helpers.processes import tree_cpu_s
from cli.local.daemons import LocalPeer, PeerFailed, interrupt_on_sigterm, local_peer, wait_until
from cli.tables import table
from gossipd_study.choices import AnalysisPlan
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.statistics.regression import INFINITE, INTERCEPT
from learner.job.columns import OwnTable

NAMES = ("heart", "cancer", "counts", "large")
LIMIT_S = 900.0
MAX_APART = 1e-5
MAX_HEART_S = 40.0

Json = dict[str, Any]


@dataclass(frozen=True)
class Study:
    """The first of the `tables` is the founder's. In the column `unmeasured`, 0 means missing."""

    tables: list[Path]
    outcome: str
    time: str = ""
    unmeasured: str = ""
    trains: bool = False
    has_table_one: bool = True
    regression: str = ""


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.statistics",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--data", type=Path, default=Path(), metavar="DIR")
    parser.add_argument("--only", nargs="+", choices=NAMES, default=NAMES)
    parser.add_argument("--rows", type=int, default=1_000_000, metavar="N")
    given = parser.parse_args(arguments)
    interrupt_on_sigterm()
    lines, problems = [], []
    for name in given.only:
        with tempfile.TemporaryDirectory(prefix="statistics-") as folder:
            study = _study(name, given.data.resolve(), Path(folder), given.rows)
            (answer, *others), seconds, starts_s = through_daemons(study, Path(folder))
            rows = _pooled(study)
            apart = _distance(answer, rows, study)
            pooled_s = _pooled_seconds(study) if name == "large" else 0.0
        wrong = {
            "the sites' answers differ": any(other != answer for other in others),
            "a count is not the pooled one": not _has_pooled_counts(answer, rows),
            "fewer than five digits agree": not apart <= MAX_APART,
            f"over {MAX_HEART_S:g} s a site": name == "heart" and max(seconds) > MAX_HEART_S,
        }
        problems += [f"{name}: {text}" for text, is_so in wrong.items() if is_so]
        times = (
            f"{one:.1f}" if one else None
            for one in (max(seconds), sum(seconds), starts_s, pooled_s)
        )
        lines.append((name, len(rows), len(answer["regression"]), f"{apart:.0e}", *times))
    head = "STUDY", "ROWS", "TERMS", "APART", "CPU S: A SITE", "ALL", "THEIR STARTS", "POOLED"
    print(table(head, lines), *problems, sep="\n")
    return int(bool(problems))


def _study(name: str, data: Path, folder: Path, count: int) -> Study:
    if name == "heart":
        return Study(_tables(data / "heart"), "disease", unmeasured="chol", trains=True)
    if name == "cancer":
        return Study(_tables(data / "breast-cancer-survival"), "died", "days")
    random = np.random.default_rng(0)
    if name == "counts":
        rows = sm.datasets.randhie.load_pandas().data.rename(columns={"mdvis": "outcome"})
        rows["disea"] += 1e6
        wards = random.integers(2 + (np.arange(len(rows)) % 3 == 2))
        rows["ward"] = np.array(["east", "north", "south"])[wards]
    else:
        rows = pandas.DataFrame(random.normal(size=(count, 20)).round(4)).add_prefix("x")
        rows["outcome"] = (random.logistic(rows.sum(axis=1) / 4) > 0).astype(int)
    for site in range(3):
        rows[site::3].to_csv(folder / f"site{site}.csv", index=False)
    if name == "counts":
        return Study(_tables(folder), "outcome", regression="poisson")
    return Study(_tables(folder), "outcome", has_table_one=False)


def _tables(folder: Path) -> list[Path]:
    if len(found := sorted(set(folder.glob("*.csv")) - {folder / "test.csv"})) < 2:
        sys.exit(f"{folder} needs the tables of two sites or more; check --data")
    return found


def through_daemons(study: Study, folder: Path) -> tuple[list[Json], list[float], float]:
    """Each site's answer and CPU seconds, and the seconds of all until they were listening."""
    sites, job, config = [path.stem for path in study.tables], folder / "job.toml", folder / "own"
    text = draft_job(
        f"csv:{study.tables[0]}",
        [study.outcome],
        "",
        OwnTable(),
        len(sites),
        time=study.time,
        sites=sites,
        statistics=True,
        trains=study.trains,
        plan=AnalysisPlan(regression=study.regression),
    )
    text = text.replace("robust_errors = true", "robust_errors = false")  # as in the pooled fit
    job.write_text(text if study.has_table_one else text.replace("table_one = true\n", ""))
    config.write_text(f"[data.missing]\n{study.unmeasured} = [0]\n" if study.unmeasured else "")
    peers: list[LocalPeer] = []
    starts_s = 0.0
    with ExitStack() as stack:
        for site, path in zip(sites, study.tables, strict=True):
            flags = ["--config", str(config), "--data", str(path)]
            if peers:
                flags += ["--join", peers[0].call("network.invite", site=site)["ticket"]]
            else:
                flags += ["--job", str(job)]
            peers.append(stack.enter_context(local_peer(site, folder / site, flags)))
            starts_s += tree_cpu_s([peers[-1].process.pid])
        for peer in peers:
            peer.approve()
        wait_until(lambda: all([*map(_has_answer, peers)]), LIMIT_S, "the answer", poll_s=1.0)
        seconds = [tree_cpu_s([peer.process.pid]) for peer in peers]
        return (
            [
                peer.call("job.results") | {"waits_for": [], "reason": "", "signatures": None}
                for peer in peers
            ],
            seconds,
            starts_s,
        )


def _has_answer(peer: LocalPeer) -> bool:
    for status in (peer.call("train.status"), results := peer.call("job.results")):
        if status["state"] == "failed":
            raise PeerFailed(f"{peer.name}: {status['reason']}")
    return bool(results["state"] == "done")


def _pooled(study: Study) -> Any:
    missing = {study.unmeasured: [0]}
    tables = [
        pandas.read_csv(path, na_values=missing, true_values=["yes"], false_values=["no"])
        for path in study.tables
    ]
    named = [rows.assign(site=path.stem) for rows, path in zip(tables, study.tables, strict=True)]
    return pandas.concat(named, ignore_index=True)


def _pooled_seconds(study: Study) -> float:
    """The CPU time of reading the tables and a logistic fit, without the libraries' import."""
    began = time.process_time()
    rows = pandas.get_dummies(_pooled(study), drop_first=True, dtype=float)
    outcome = rows.pop(study.outcome)
    sm.Logit(outcome, sm.add_constant(rows)).fit(disp=False)
    return time.process_time() - began


def _complete(answer: Json, rows: Any) -> Any:
    """Return the rows that have all columns which the regression has used."""
    unused = list(answer["regression_fit"]["not_estimated"])
    return rows.dropna(subset=rows.columns.difference(unused))


def _distance(answer: Json, rows: Any, study: Study) -> float:
    """The largest relative difference of an estimate or error from the pooled fit's."""
    fit = answer["regression_fit"]
    rows = _complete(answer, rows)
    found = pandas.DataFrame(answer["regression"]).set_index("term")
    x = pandas.DataFrame(index=rows.index)
    for term in (*found.index, *(t for t, why in fit["not_estimated"].items() if why == INFINITE)):
        column, _, value = term.partition("=")
        x[term] = (
            1.0
            if term == INTERCEPT
            else (rows[column].isin(value.split(" or ")) if value else rows[term]) * 1.0
        )
    if study.time:
        from lifelines import CoxPHFitter

        x = x.join(rows[[study.time, study.outcome, "site"]])
        options = {"precision": 1e-9, "r_precision": 1e-13}
        with warnings.catch_warnings(action="ignore"):  # about the infinite estimates
            cox = CoxPHFitter().fit(
                x, study.time, study.outcome, strata="site", fit_options=options
            )
        estimates, errors = cox.params_, cox.standard_errors_
    else:
        if INTERCEPT not in x:  # the sites' effects are withheld
            x = x.join(pandas.get_dummies(rows["site"], drop_first=True, dtype=float))
            x[INTERCEPT] = 1.0
        # Uncentred, statsmodels itself loses digits in a column near a million.
        means, raw = x.mean() * (x.columns != INTERCEPT), np.eye(x.shape[1])
        raw[x.columns.get_loc(INTERCEPT)] -= means.to_numpy()
        model = {"logistic": sm.Logit, "poisson": sm.Poisson}[fit["kind"]]
        pooled = model(rows[study.outcome] * 1.0, x - means).fit(disp=False).t_test(raw)
        estimates, errors = (pandas.Series(one, x.columns) for one in (pooled.effect, pooled.sd))
    ratios = (
        found["estimate"] / estimates[found.index],
        found["standard_error"] / errors[found.index],
    )
    return float(np.abs(np.array(ratios) - 1).max())


def _has_pooled_counts(answer: Json, rows: Any) -> bool:
    pairs = [
        (answer["records"], len(rows)),
        (answer["regression_fit"]["records"], len(_complete(answer, rows))),
    ]
    for described in (answer["table_one"] or {}).get("columns", ()):
        cells = rows[described["column"]]
        pairs.append((described["missing"][0], cells.isna().sum()))
        for one in described["counts"]:
            value = {"no": 0, "yes": 1, "0": 0, "1": 1}.get(one["value"], one["value"])
            pairs.append((one["rows"][0], (cells == value).sum()))
    return all(told in (None, pooled) for told, pooled in pairs)


if __name__ == "__main__":
    sys.exit(main())
