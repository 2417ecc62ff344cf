"""What a program makes of jobs and experiments. Argument: a JSON file of cases by name.

A case is {"job": table}, which is only checked; {"experiment": table}, which is trained; or
{"file": path} of a job or an experiment, which is read and trained as far as its data are here.
A file's case may list the names of runs that are `known`, and need no training.
"""

import functools
import json
import sys
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace

import torch

from learner import lab
from learner.errors import LearnerError
from learner.schema import SchemaError, parse

try:
    from learner.job.reading import job_from_file, job_from_table
except ImportError:  # 0410fba
    from learner.job_file import job_from_file, job_from_table

ROUNDS = 3
MAX_STEPS = 2  # of a round; the settings themselves are compared as they are
MAX_PEERS = 32
MODELS = ("linear", "mlp", "cnn", "values")
EMBEDDED = ("digits", "two-moons", "none")


def settings(table, prefix=""):
    """All values by their dotted keys."""
    found = {}
    for key, value in table.items():
        is_section = isinstance(value, dict) and prefix.count(".") < 2 and key != "point"
        found |= settings(value, f"{prefix}{key}.") if is_section else {prefix + key: value}
    return found


def meaning(spec):
    found = settings(asdict(spec))
    # 0 has been the default since 10f101a. In the laboratory it means every round, as 1 does.
    found["job.training.evaluate_every"] = found["job.training.evaluate_every"] or 1
    return {**found, "text": spec.job.to_json()}


def trained(spec):
    """The figures of each round, and each peer's final model by its length and two projections."""
    steps = min(spec.job.training.local_steps, MAX_STEPS)
    job = replace(spec.job, training=replace(spec.job.training, rounds=ROUNDS, local_steps=steps))
    if hasattr(job, "frozen_by") and job.model.freezes:  # as a daemon goes on with a release's run
        job = job.frozen_by(1)
    given = {"conditions": spec.conditions, "federation": spec.federation, "liars": spec.liars}
    key = repr((job, spec.kind, given))
    if key not in TRAINED:
        outcome = lab.run(job, kind=spec.kind, **given)
        models = outcome.models.double()
        places = torch.arange(models.shape[1]).double()
        directions = torch.stack([places.sin(), (places * places).cos()], dim=1)
        TRAINED[key] = {
            "models": torch.cat([models.norm(dim=1)[:, None], models @ directions], 1).tolist(),
            "rounds": [
                [one.round, one.peers, one.accuracy, one.test_loss, one.loss, one.distance]
                for one in outcome.rounds
            ],
            "sent": outcome.models_sent,
            "diverged": bool(outcome.error),
        }
    return TRAINED[key]


def some(specs):
    """Runs that need no download, and among them each kind and each value of the grid."""
    seen = set()
    for spec in specs:
        job = spec.job
        values = {spec.kind, *map(repr, spec.point.items())}
        is_here = job.data.source in EMBEDDED and job.model.name in MODELS
        if is_here and job.partition.parts <= MAX_PEERS and not values <= seen:
            seen |= values
            yield spec


def specs_of(path):
    try:
        job = job_from_file(path)
    except SchemaError:
        return lab.specs(lab.load(path))
    return [lab.Spec({}, "gossip", job, lab.Conditions(), lab.Federation(), lab.Liars(), "")]


def observe(name, case):
    if "job" in case:
        job_from_table(case["job"], source=name)
        yield name, "accepted"
    elif "experiment" in case:
        (spec,) = lab.specs(parse(lab.Experiment, case["experiment"], source=name))
        yield name, trained(spec)
    else:
        specs = specs_of(Path(case["file"]))
        yield name, {"settings": [meaning(spec) for spec in specs]}
        for spec in some(specs):
            mode, algorithm = spec.job.training.mode, spec.job.algorithm.name
            run_name = f"{name}: {spec.label}: {algorithm}, {mode}"
            if run_name not in case.get("known", ()):
                yield run_name, trained(spec)


def read_once(load):
    """Most of a short run's time goes into reading the same digits."""
    loaded = {}

    @functools.wraps(load)
    def remembered(*arguments):
        if repr(arguments) not in loaded:
            loaded[repr(arguments)] = load(*arguments)
        return loaded[repr(arguments)]

    return remembered


reading = sys.modules[lab.run.__module__].data
reading.load = read_once(reading.load)
if assembly := sys.modules.get("learner.training.assembly"):
    # Private steps get a fixed noise: opacus takes many seconds to find the least one.
    assembly.job_noise_schedule = lambda job, count: SimpleNamespace(noise=1.1)
    assembly.planned = assembly.job_noise_schedule  # its name up to 0.6.0
TRAINED, OBSERVED = {}, {}
for name, case in json.loads(Path(sys.argv[2]).read_text()).items():
    try:
        OBSERVED.update(observe(name, case))
    except (SchemaError, LearnerError) as error:
        OBSERVED[name] = {"refused": str(error)}
    except Exception as error:
        OBSERVED[name] = {"refused": f"it crashed: {error!r}"}
