"""How long do owners wait for a job and for answers on a large table, and for large photos?

    python -m benchmarks.waiting [--rows N] [--runs N] [--only job predict photo]

All figures are CPU seconds with one thread, and medians of the runs. Each ratio is from one run.

job      A daemon and its learner, from their start to the end of the job that `gossipd init`
         drafts. Beside it, a program reads the table with pandas, and fits scikit-learn's
         HistGradientBoostingClassifier. The AUROC of both is that on other rows.
predict  `gossipctl predict --output` on the same table, beside a program that reads it, predicts
         with that classifier, and writes the same columns. The memory is the sum of the peaks of
         gossipctl and its child process.
photo    From a JPEG of 12 megapixels to what a base of 224 pixels takes, with the digest for the
         split, beside version 4 of the preparation.

The table is invented: 11 measurements, some with gaps, two categories, a yes/no, and the outcome.
Exit code 0 if all bounds hold.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import numpy
import pyarrow
from PIL import Image
from pyarrow import csv

from benchmarks.helpers.job_files import set_rounds
from benchmarks.helpers.processes import tree_cpu_s
from benchmarks.hospitals import have_finished
from cli.local.daemons import local_peer, wait_until
from gossipd.inputs.preparation import NEWEST, WHOLE
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.prediction import answered
from learner.data.disk.folders import Look
from learner.data.features.frozen import pixel_hash_of
from learner.job.columns import OwnTable

BOUNDS, MAX_MB = {"job": 2.5, "predict": 1.0, "photo": 0.33}, 500
LIMIT_S = 3600.0
READ = """
import pickle, sys, time, pandas
def read(file):
    x = pandas.read_csv(file, dtype=dict.fromkeys(["ward", "sex", "smoker", "outcome"], "category"))
    return x, x.pop("outcome")
x, y = read("ward.csv")
"""
FIT = f"""{READ}
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.metrics import roc_auc_score
model = HistGradientBoostingClassifier(categorical_features="from_dtype", random_state=0).fit(x, y)
pickle.dump(model, open("trees", "wb"))
seconds, (x, y) = time.process_time(), read("test.csv")
print(seconds, roc_auc_score(y, model.predict_proba(x)[:, 1]))
"""
PREDICT = f"""{READ}
model = pickle.load(open("trees", "rb"))
said = model.predict_proba(x)
table = pandas.DataFrame(said.round(6)).assign(answer=model.classes_[said.argmax(1)], right=y)
table.to_csv("theirs.csv")
"""
# Its own ru_maxrss would be that of the process that has started it.
GOSSIPCTL = """
import re, resource, sys
from cli.gossipctl import main
code = main(["--data-dir", "0", "predict", "model.safetensors", "ward.csv", "--output", "ours.csv"])
own = int(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])
print((own + resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss) * 1024 / 1e6)
sys.exit(code)
"""


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.waiting",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rows", type=int, default=1_000_000, help="default 1,000,000")
    parser.add_argument("--runs", type=int, default=3, help="default 3")
    parser.add_argument("--rounds", type=int, default=0, help="default: as drafted")
    parser.add_argument("--only", nargs="+", choices=BOUNDS, default=[*BOUNDS])
    given = parser.parse_args(arguments)
    holds = []
    with tempfile.TemporaryDirectory() as name:
        folder, runs = Path(name), range(given.runs)
        if {"job", "predict"} & {*given.only}:
            prepare(folder, given.rows, given.rounds)
            jobs = [job(folder, run) for run in (runs if "job" in given.only else [0])]
            holds.append(report("job", jobs, "AUROC {:.4f} beside {:.4f}"))
        if "predict" in given.only:
            found = [predict(folder) for _ in runs]
            holds.append(report("predict", found, f"{{:.0f}} MB (bound {MAX_MB})"))
            holds.append(median(run[2] for run in found) <= MAX_MB)
        if "photo" in given.only:
            write_photo(file := folder / "photo.jpg")
            times = [(photo(file, NEWEST), photo(file, WHOLE)) for _ in runs]
            holds.append(report("photo", times, f"a file of {file.stat().st_size / 1e6:.1f} MB"))
    return int(not all(holds))


def report(name: str, runs: Sequence[Sequence[float]], more: str) -> bool:
    """Print a line. A run has both times, and the figures for `more`. Returns whether the bound
    holds."""
    ours, theirs, *others = map(median, zip(*runs, strict=True))
    ratio = median(run[0] / run[1] for run in runs)
    times = f"{ours:.3g} beside {theirs:.3g} CPU s: {ratio:.2f} times (bound {BOUNDS[name]:g})"
    print(f"{name:8}{times}; {more.format(*others)}", flush=True)
    return ratio <= BOUNDS[name]


def prepare(folder: Path, rows: int, rounds: int) -> None:
    """Write the tables, and draft the job."""
    write_table(folder / "ward.csv", rows, seed=1)
    write_table(folder / "test.csv", rows // 5, seed=2)
    text = draft_job(f"csv:{folder / 'ward.csv'}", ["outcome"], "", OwnTable(), 1)
    (folder / "job.toml").write_text(text)
    set_rounds(folder / "job.toml", rounds)


def write_table(file: Path, rows: int, *, seed: int) -> None:
    """The risk has bends, a step and interactions, so a model has to train for its AUROC."""
    random = numpy.random.default_rng(seed)
    z, columns = random.normal(size=(11, rows)), {}
    for n, values in enumerate(z):
        gaps = random.random(rows) < 0.05 * (n % 2)
        columns[f"m{n}"] = pyarrow.array((50 + 10 * values).round(n % 3), mask=gaps)
    ward, sex, smoker = (random.integers(0, count, rows) for count in (4, 2, 2))
    risk = 0.8 * z[0] - 0.5 * z[1] + 0.3 * z[2] ** 2 + 0.6 * z[3] * z[4] + 0.7 * (z[5] > 1)
    risk += 0.4 * numpy.sin(2 * z[6]) + 0.5 * smoker * z[7] + 0.2 * ward + 0.3 * sex - 2.5
    for name, words, places in (
        ("ward", ["east", "north", "south", "west"], ward),
        ("sex", ["f", "m"], sex),
        ("smoker", ["no", "yes"], smoker),
        ("outcome", ["home", "transfer"], (random.logistic(size=rows) < risk).astype(int)),
    ):
        columns[name] = pyarrow.array(words).take(places)
    csv.write_csv(pyarrow.table(columns), file, csv.WriteOptions(quoting_style="none"))


def job(folder: Path, run: int) -> tuple[float, ...]:
    """Both times and both AUROCs. It leaves both models in the folder."""
    flags = ["--job", str(folder / "job.toml"), "--data", str(folder / "ward.csv")]
    model = str(folder / "model.safetensors")
    with local_peer("site", folder / str(run), flags) as peer:
        peer.approve()
        wait_until(lambda: have_finished([peer]), LIMIT_S, "training has finished", poll_s=1.0)
        ours = tree_cpu_s([peer.process.pid])
        peer.call("model.export", path=model)
    theirs, their_auroc = map(float, timed(FIT, folder)[1])
    auroc = answered(model, str(folder / "test.csv"), {})["metrics"]["auroc"]["model"]
    return ours, theirs, auroc, their_auroc


def predict(folder: Path) -> tuple[float, ...]:
    """Both times, and gossipctl's megabytes."""
    ours, said = timed(GOSSIPCTL, folder)
    return ours, timed(PREDICT, folder)[0], float(said[-1])


def timed(program: str, folder: Path) -> tuple[float, list[str]]:
    """The CPU seconds of a Python program and its children, and the words that it prints."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    said = subprocess.check_output([sys.executable, "-c", program], cwd=folder, env=environment)
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before, said.decode().split()


def write_photo(file: Path) -> None:
    """With detail at all scales, so that the file is as large as a phone's."""
    random, size = numpy.random.default_rng(1), (4000, 3000)
    picture = Image.new("RGB", (1, 1), "grey")
    for step, share in ((200, 0.8), (20, 0.3), (4, 0.12), (1, 0.04)):
        shape = (size[1] // step, size[0] // step, 3)
        noise = Image.fromarray(random.integers(0, 256, shape, numpy.uint8))
        picture = Image.blend(picture.resize(noise.size), noise, share)
    picture.save(file, quality=92)


def photo(file: Path, preparation: int) -> float:
    """The seconds for one picture."""
    began = time.process_time()
    picture = Look(0, preparation=preparation).seen(file)
    pixel_hash_of(picture)
    picture.convert("RGB").resize((224, 224), Image.Resampling.BICUBIC)
    return time.process_time() - began


if __name__ == "__main__":
    sys.exit(main())
