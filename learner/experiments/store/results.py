"""Stores the laboratory's results in an SQLite file, and a folder of models beside it.

Rules kept here:
- a run is stored atomically, as soon as it has ended;
- a run has a number in the database. Its key finds it again, and names the file with its models;
- the models of the last stored round are float32; the models of earlier rounds are bfloat16.
"""

from __future__ import annotations

import json
import math
import sqlite3
import time
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import safetensors
import safetensors.torch

from gossipd.system.files import MAPPING_HOLDS_FILE, remove, whole_path
from learner.errors import LearnerError
from learner.experiments.store.identity import Written, code_version
from learner.job.algorithms import UNKNOWN_REVISION
from learner.job.defaults import NAME, PLAIN
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import AS_RELEASED, Job
from learner.lab.conditions import Conditions
from learner.lab.experiment import Spec
from learner.lab.federated import Federation
from learner.lab.liars import Liars
from learner.lab.run import Figures, Outcome, Snapshot
from learner.lab.scripts.script import Script
from learner.schema import SchemaError, parse

# In `runs`, settings are stored as JSON. `kind` is gossip or a baseline, `point` has the values of
# the varied settings, `conditions` the simulated faults, and `federation` the federated baseline's
# settings. `algorithm` and `revision` say what has run, since a script's job may leave that open.
# In `rounds`, `distance` is the consensus distance. In `peers`, `loss` is the training loss. In
# `surfaces`, `about` is a JSON description of the plane.
SCHEMA = """
CREATE TABLE IF NOT EXISTS runs (
    run INTEGER PRIMARY KEY, experiment TEXT, kind TEXT, point TEXT, seed INTEGER, job TEXT,
    conditions TEXT, federation TEXT, liars TEXT, ended REAL, seconds REAL, models_sent INTEGER,
    error TEXT, threads INTEGER, key TEXT, code TEXT, snapshots INTEGER, data_dir TEXT, scores TEXT,
    script TEXT, algorithm TEXT, revision TEXT
);
CREATE TABLE IF NOT EXISTS rounds (run INTEGER, round INTEGER, peers INTEGER, distance REAL);
CREATE TABLE IF NOT EXISTS peers (
    run INTEGER, round INTEGER, peer INTEGER, accuracy REAL, test_loss REAL, loss REAL
);
CREATE TABLE IF NOT EXISTS measures (
    run INTEGER, peer INTEGER, name TEXT, value REAL, round INTEGER
);
CREATE TABLE IF NOT EXISTS experiments (experiment TEXT PRIMARY KEY, command TEXT, file TEXT);
CREATE TABLE IF NOT EXISTS surfaces (
    surface INTEGER PRIMARY KEY, run INTEGER, name TEXT, about TEXT, UNIQUE (run, name)
);
CREATE TABLE IF NOT EXISTS points (
    surface INTEGER, i INTEGER, j INTEGER, loss REAL, accuracy REAL, PRIMARY KEY (surface, i, j)
);
"""
# Columns that databases of earlier versions lack. They are added when the database is opened.
LATER_COLUMNS = {
    "runs": {
        "threads": "INTEGER", "key": "TEXT", "code": "TEXT", "snapshots": "INTEGER",
        "data_dir": "TEXT", "scores": "TEXT", "script": "TEXT", "algorithm": "TEXT",
        "revision": "TEXT",
    },
    "measures": {"round": "INTEGER"},
}  # fmt: skip
# Earlier versions measured only a run's last round, and stored no round number. This fills it in.
FILL_MISSING_MEASURE_ROUNDS = (
    "UPDATE measures SET round = (SELECT max(round) FROM rounds WHERE rounds.run = measures.run)"
    " WHERE round IS NULL"
)
# The fields of an Outcome that are stored together, as JSON in the column `scores`.
SCORES = ("metrics", "constant", "main", "warning", "bytes_sent")
# Stands for the algorithm that gossipd chose for a script, which earlier releases did not store.
DEFAULT_ALGORITHM = "the default algorithm"
STAGES = ("start", "local", "mixed")
Point = tuple[int, int]  # the indices (i, j) in a surface's grid


@dataclass(frozen=True, slots=True)
class StoredRun:
    """A stored run, without the metrics of its rounds."""

    run: int  # its number in the database
    key: str  # '' if an earlier version stored it without a key
    experiment: str
    spec: Spec
    ended: float  # a Unix time
    seconds: float  # its duration
    error: str  # why it ended early; '' if it did not
    accuracy: float | None  # the peers' mean in the last round; None if there is none
    code: str  # the versions of gossipd and torch that computed it; '' if unknown
    written: Written  # its settings exactly as they were stored, to compute its key again
    algorithm: str  # the name of the algorithm that has run; '' for the federated baseline
    revision: str  # of that algorithm; UNKNOWN_REVISION if none was stored

    @property
    def job(self) -> Job:
        """The run's job, adjusted so that it builds the same model as when the run was computed.
        Up to release 0.1.0, the frozen layers were chosen by another rule (AS_RELEASED).
        """
        is_earlier = not self.code or self.code.startswith("gossipd 0.1.0,")
        return self.spec.job.frozen_by(AS_RELEASED) if is_earlier else self.spec.job


class Results:
    """The results store in one folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        with closing(self._open()) as database:
            database.executescript(SCHEMA)
            for table, later in LATER_COLUMNS.items():
                columns = [row[1] for row in database.execute(f"PRAGMA table_info({table})")]
                for name, kind in later.items():
                    if name not in columns:
                        database.execute(f"ALTER TABLE {table} ADD COLUMN {name} {kind}")
            with database:
                database.execute(FILL_MISSING_MEASURE_ROUNDS)
                _fill_missing_algorithms(database)

    # Runs.

    def add(self, experiment: str, spec: Spec, outcome: Outcome, key: str = "") -> int:
        """Store a run, replacing any earlier run with this key. Returns its number."""
        if outcome.snapshots and key:
            self._save_models(key, outcome.snapshots)
        with closing(self._open()) as database, database:
            if key:
                self._delete(database, "SELECT run FROM runs WHERE key = ?", (key,))
            has_algorithm = spec.kind != "federated"  # the server's rule is in `federation`
            values = {
                "experiment": experiment,
                "kind": spec.kind,
                "point": json.dumps(spec.point),
                "seed": spec.job.seed,
                "job": spec.job.to_json(),
                "conditions": json.dumps(asdict(spec.conditions)),
                "federation": json.dumps(asdict(spec.federation)),
                "liars": json.dumps(asdict(spec.liars)),
                "ended": time.time(),
                "seconds": outcome.seconds,
                "models_sent": outcome.models_sent,
                "error": outcome.error,
                "threads": outcome.threads,
                "key": key,
                "code": code_version(),
                "snapshots": spec.snapshots,
                "data_dir": spec.data_dir,
                "scores": json.dumps({name: getattr(outcome, name) for name in SCORES}),
                "script": None if spec.script is None else json.dumps(asdict(spec.script)),
                "algorithm": outcome.job.algorithm.name if has_algorithm else None,
                "revision": outcome.revision if has_algorithm else None,
            }
            run = _insert(database, "runs", values)
            for figures in outcome.rounds:
                row = (run, figures.round, len(figures.peers), figures.distance)
                database.execute("INSERT INTO rounds VALUES (?, ?, ?, ?)", row)
                # A round without an evaluation has empty lists, which are stored as NULLs.
                nothing = [None] * len(figures.peers)
                rows = zip(
                    figures.peers,
                    figures.accuracy or nothing,
                    figures.test_loss or nothing,
                    figures.loss,
                    strict=True,
                )
                database.executemany(
                    "INSERT INTO peers VALUES (?, ?, ?, ?, ?, ?)",
                    [(run, figures.round, *row) for row in rows],
                )
        return run

    def give_key(self, stored: StoredRun, key: str) -> None:
        """Give a key to a run that an earlier version stored without one."""
        with closing(self._open()) as database, database:
            database.execute("UPDATE runs SET key = ? WHERE run = ?", (key, stored.run))

    def outcome(self, key: str) -> Outcome | None:
        """The figures of a stored run, without models; None if there is none."""
        with closing(self._open()) as database:
            row = database.execute("SELECT * FROM runs WHERE key = ?", (key,)).fetchone()
            if row is None:
                return None
            job = job_from_json(row["job"], source=f"run {row['run']}", limit=MAX_WHOLE_JOB_BYTES)
            outcome = Outcome(
                job, row["kind"], seconds=row["seconds"], models_sent=row["models_sent"],
                error=row["error"], threads=row["threads"], **json.loads(row["scores"] or "{}"),
            )  # fmt: skip
            outcome.revision = row["revision"] or UNKNOWN_REVISION
            outcome.rounds = _figures(database, row["run"])
        return outcome

    def runs(self, experiment: str = "") -> list[StoredRun]:
        """All runs (of an experiment), the oldest first, without those that are `unreadable`."""
        query = (
            "SELECT *, (SELECT avg(accuracy) FROM peers WHERE peers.run = runs.run AND round ="
            " (SELECT max(round) FROM peers WHERE peers.run = runs.run)) AS accuracy FROM runs"
            " WHERE ? IN ('', experiment) ORDER BY run"
        )
        with closing(self._open()) as database:
            rows = database.execute(query, (experiment,)).fetchall()
        runs = []
        for row in rows:
            with suppress(SchemaError):
                runs.append(_stored(row))
        return runs

    def find(self, name: str) -> list[StoredRun]:
        """Return the run with this number, or else the runs of the experiment with this name, or
        else the runs whose key begins with `name`, if that has at least 4 characters. Raises
        LearnerError if there is none.
        """
        runs = self.runs()
        matching = [run for run in runs if name == str(run.run)]
        matching = matching or [run for run in runs if run.experiment == name]
        matching = matching or [run for run in runs if len(name) >= 4 and run.key.startswith(name)]
        if not matching:
            message = f"there is no run {name!r} in {self.folder}; see: gossipd lab list"
            raise LearnerError("job", message)
        return matching

    def delete(self, runs: Iterable[StoredRun]) -> None:
        """Delete runs and all that belongs to them."""
        for stored in runs:
            with closing(self._open()) as database, database:
                self._delete(database, "SELECT run FROM runs WHERE run = ?", (stored.run,))
            if stored.key:
                remove(self._models(stored.key))

    def _delete(
        self, database: sqlite3.Connection, which: str, parameters: tuple[object, ...]
    ) -> None:
        """Delete the rows of some runs from all tables. `which` is a query for their numbers."""
        surfaces = f"SELECT surface FROM surfaces WHERE run IN ({which})"
        database.execute(f"DELETE FROM points WHERE surface IN ({surfaces})", parameters)
        for table in ("surfaces", "measures", "peers", "rounds", "runs"):
            database.execute(f"DELETE FROM {table} WHERE run IN ({which})", parameters)

    def unreadable(self) -> dict[int, str]:
        """Return the reason for each run whose settings this version cannot read, by number."""
        with closing(self._open()) as database:
            rows = database.execute("SELECT *, NULL AS accuracy FROM runs ORDER BY run").fetchall()
        reasons = {}
        for row in rows:
            try:
                _stored(row)
            except SchemaError as error:
                reasons[row["run"]] = f"{row['code'] or 'an earlier version'}: {error}"
        return reasons

    def describe(self, experiment: str, command: str, file: str) -> None:
        """Store how to repeat an experiment: the command, and the text of its file."""
        with closing(self._open()) as database, database:
            query = "INSERT OR REPLACE INTO experiments VALUES (?, ?, ?)"
            database.execute(query, (experiment, command, file))

    def description(self, experiment: str) -> tuple[str, str]:
        """Return what `describe` has stored. Both are empty if an earlier version ran the
        experiment."""
        with closing(self._open()) as database:
            query = "SELECT command, file FROM experiments WHERE experiment = ?"
            row = database.execute(query, (experiment,)).fetchone()
        return ("", "") if row is None else (row["command"], row["file"])

    # Models.

    def _models(self, key: str) -> Path:
        return self.folder / "models" / f"{key}.safetensors"

    def _save_models(self, key: str, snapshots: list[Snapshot]) -> None:
        """Write a run's models into one file, under names such as "20.local" (round and stage)."""
        last = snapshots[-1].round
        tensors = {
            f"{shot.round}.{name}": models if shot.round == last else models.bfloat16()
            for shot in snapshots
            for name, models in (
                ("start", shot.start),
                ("local", shot.local),
                ("mixed", shot.mixed),
            )
        }
        path = self._models(key)
        path.parent.mkdir(exist_ok=True)
        # No reader may find half a file.
        with whole_path(path, sync="nothing") as unfinished:
            safetensors.torch.save_file({n: t.contiguous() for n, t in tensors.items()}, unfinished)

    def snapshots(self, stored: StoredRun) -> list[Snapshot]:
        """All stored models of a run. Raises LearnerError if there are none."""
        return [self.snapshot(stored, round) for round in self.snapshot_rounds(stored)]

    def snapshot_rounds(self, stored: StoredRun) -> list[int]:
        """The rounds whose models are stored. Raises LearnerError if there are none."""
        with self._open_models(stored) as file:
            return sorted({int(name.partition(".")[0]) for name in file.keys()})  # noqa: SIM118

    def snapshot(self, stored: StoredRun, round: int) -> Snapshot:
        """Load the snapshot of one of the `snapshot_rounds`, with all stages as float32."""
        with self._open_models(stored) as file:
            stages = [file.get_tensor(f"{round}.{name}").float() for name in STAGES]
        # The tensors may map the file. On Windows, it could then not be replaced or deleted.
        if MAPPING_HOLDS_FILE:
            stages = [models.clone() for models in stages]
        return Snapshot(round, *stages)

    def _open_models(self, stored: StoredRun) -> Any:
        try:
            return safetensors.safe_open(self._models(stored.key), framework="pt")
        except OSError:
            message = f"run {stored.run} has no stored models: set snapshots in its experiment file"
            raise LearnerError("job", message) from None

    # Measures and surfaces, which are computed from the models.

    def add_measures(self, run: int, round: int, measures: Mapping[str, list[float]]) -> None:
        """Store a round's measures: for each name one value per peer. A single value is for the
        whole run, and is stored with peer −1."""
        rows = [
            (run, peer if len(values) > 1 else -1, name, value, round)
            for name, values in measures.items()
            for peer, value in enumerate(values)
        ]
        with closing(self._open()) as database, database:
            database.execute("DELETE FROM measures WHERE run = ? AND round = ?", (run, round))
            database.executemany("INSERT INTO measures VALUES (?, ?, ?, ?, ?)", rows)

    def measures(self, run: int) -> dict[int, dict[str, list[float]]]:
        """Return the stored measures by round, in order. Empty if the run was not measured."""
        by_round: dict[int, dict[str, list[float]]] = {}
        query = "SELECT round, name, value FROM measures WHERE run = ? ORDER BY round, peer"
        with closing(self._open()) as database:
            for round, name, value in database.execute(query, (run,)):
                by_round.setdefault(round, {}).setdefault(name, []).append(_number(value))
        return by_round

    def surface(self, run: int, name: str, about: dict[str, Any]) -> int:
        """Return the id of the run's surface with this name, and create the surface if needed.
        `about` describes its plane and grid. If that has changed, the old points are deleted.
        """
        text = json.dumps(about, sort_keys=True)
        with closing(self._open()) as database, database:
            query = "SELECT surface, about FROM surfaces WHERE run = ? AND name = ?"
            row = database.execute(query, (run, name)).fetchone()
            if row is not None and row["about"] == text:
                return int(row["surface"])
            if row is not None:
                database.execute("DELETE FROM points WHERE surface = ?", (row["surface"],))
                database.execute("DELETE FROM surfaces WHERE surface = ?", (row["surface"],))
            return _insert(database, "surfaces", {"run": run, "name": name, "about": text})

    def surfaces(self, run: int) -> dict[str, tuple[int, dict[str, Any]]]:
        """Return all surfaces of a run by name, each as (id, description)."""
        query = "SELECT surface, name, about FROM surfaces WHERE run = ? ORDER BY surface"
        with closing(self._open()) as database:
            rows = database.execute(query, (run,)).fetchall()
        return {row["name"]: (row["surface"], json.loads(row["about"])) for row in rows}

    def add_points(self, surface: int, points: Mapping[Point, tuple[float, float]]) -> None:
        """Store (loss, accuracy) by point."""
        rows = [(surface, *at, *values) for at, values in points.items()]
        with closing(self._open()) as database, database:
            database.executemany("INSERT OR REPLACE INTO points VALUES (?, ?, ?, ?, ?)", rows)

    def points(self, surface: int) -> dict[Point, tuple[float, float]]:
        """Return (loss, accuracy) by point."""
        query = "SELECT i, j, loss, accuracy FROM points WHERE surface = ?"
        with closing(self._open()) as database:
            rows = database.execute(query, (surface,)).fetchall()
        return {(i, j): (_number(loss), _number(accuracy)) for i, j, loss, accuracy in rows}

    def table(self, name: str) -> tuple[list[str], list[tuple[Any, ...]]]:
        """The columns and rows of a table, for other formats."""
        with closing(self._open()) as database:
            cursor = database.execute(f"SELECT * FROM {name}")
            return [column[0] for column in cursor.description], list(map(tuple, cursor))

    def _open(self) -> sqlite3.Connection:
        database = sqlite3.connect(self.folder / "results.sqlite", timeout=60)
        database.row_factory = sqlite3.Row
        return database


def _fill_missing_algorithms(database: sqlite3.Connection) -> None:
    """Name the algorithm of each run that an earlier release has stored, for users' queries."""
    query = "SELECT *, NULL AS accuracy FROM runs WHERE algorithm IS NULL AND kind != 'federated'"
    for row in database.execute(query).fetchall():
        with suppress(SchemaError):
            update = "UPDATE runs SET algorithm = ? WHERE run = ?"
            database.execute(update, (_stored(row).algorithm, row["run"]))


def _number(stored: float | None) -> float:
    """SQLite stores NaN as NULL."""
    return math.nan if stored is None else stored


def _insert(database: sqlite3.Connection, table: str, values: dict[str, Any]) -> int:
    placeholders = ", ".join("?" * len(values))
    query = f"INSERT INTO {table} ({', '.join(values)}) VALUES ({placeholders})"
    return int(database.execute(query, tuple(values.values())).lastrowid or 0)


def _figures(database: sqlite3.Connection, run: int) -> list[Figures]:
    figures = []
    rounds = database.execute("SELECT * FROM rounds WHERE run = ? ORDER BY round", (run,))
    for row in rounds.fetchall():
        query = "SELECT * FROM peers WHERE run = ? AND round = ? ORDER BY peer"
        peers = database.execute(query, (run, row["round"])).fetchall()
        columns = [[peer[name] for peer in peers] for name in ("accuracy", "test_loss")]
        # A metric that some peer lacks becomes an empty list, as in a round without an evaluation.
        accuracy, test_loss = ([] if None in values else values for values in columns)
        figures.append(
            Figures(
                row["round"],
                [peer["peer"] for peer in peers],
                accuracy,
                test_loss,
                [peer["loss"] for peer in peers],
                row["distance"],
            )
        )
    return figures


def _stored(row: sqlite3.Row) -> StoredRun:
    """Convert a row of `runs`. Raises SchemaError if this version cannot read its settings."""
    source = f"run {row['run']}"
    job, conditions, federation, liars = (
        json.loads(row[name]) for name in ("job", "conditions", "federation", "liars")
    )
    snapshots = row["snapshots"] or 0
    written = Written(row["kind"], job, conditions, federation, liars, snapshots, row["threads"])
    spec = Spec(
        json.loads(row["point"]),
        row["kind"],
        job_from_json(row["job"], source=source, limit=MAX_WHOLE_JOB_BYTES),
        parse(Conditions, conditions, source=source),
        parse(Federation, federation, source=source),
        parse(Liars, liars, source=source),
        row["data_dir"] or "",
        snapshots,
        Script.from_table(json.loads(row["script"])) if row["script"] else None,
    )
    return StoredRun(
        row["run"], row["key"] or "", row["experiment"], spec, row["ended"], row["seconds"],
        row["error"], row["accuracy"], row["code"] or "", written,
        row["algorithm"] or _algorithm_in(spec), row["revision"] or UNKNOWN_REVISION,
    )  # fmt: skip


def _algorithm_in(spec: Spec) -> str:
    """Return what a run's settings tell about its algorithm, for a run that has stored none."""
    if spec.kind == "federated":
        return ""
    if spec.script is None:
        return spec.job.algorithm.name
    if spec.kind != "gossip":  # a script's baselines ignore the job's algorithm
        return PLAIN
    return DEFAULT_ALGORITHM if NAME in spec.script.open_keys else spec.job.algorithm.name
