"""Draws the loss landscape around the models of a running network, for `gossipctl landscape`.

This runs in a child process; `question` has its arguments. The daemon has put the models into a
folder: `own.*` are this peer's models from recent rounds, `peer.*` are the neighbours' models, and
`about.json` names the job and the data.

The picture shows the plane in which these models differ most. The loss is evaluated on this peer's
held-out data.
"""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from learner.errors import LearnerError
from learner.experiments.landscape.drawing import AVERAGE, on_plane
from learner.experiments.landscape.evaluator import Evaluator
from learner.experiments.landscape.planes import principal_plane
from learner.experiments.report.contours import draw
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.questions import DrawLandscape

SIZE = 17  # grid points in each direction
SAMPLES = 300
ME = "this peer"


def answer(question: DrawLandscape) -> dict[str, Any]:
    """Draw the picture, and return the evaluated points and the seconds that it took. Raises
    LearnerError, SchemaError, OSError.
    """
    began = time.perf_counter()
    evaluated = picture_of(Path(question.folder), Path(question.picture))
    return {"points": evaluated, "seconds": time.perf_counter() - began}


def picture_of(folder: Path, picture: Path) -> int:
    """Draw the picture; returns how many points were evaluated. Raises LearnerError."""
    about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
    job = job_from_json(about["job"], source="the job", limit=MAX_WHOLE_JOB_BYTES)
    if job.trains_script:
        raise LearnerError(
            "job",
            "only a training script knows the loss of its model; the laboratory draws a script's"
            " landscapes (gossipd manual laboratory)",
        )
    own_table = OwnTable(**about.get("own", {}))
    evaluator = Evaluator(
        job,
        about["data_dir"],
        source=about["source"],
        own=own_table,
        run=folder,
        bases_dir=about.get("bases", ""),
    )
    own = [_read(path) for path in sorted(folder.glob("own.*"))]
    others = {
        about["names"][path.name.partition(".")[2]]: _read(path)
        for path in sorted(folder.glob("peer.*"))
    }
    if not others:
        raise LearnerError("job", "no neighbour has a model yet")
    paths = {name: model[None] for name, model in others.items()}
    paths[ME] = torch.stack(own)
    paths[AVERAGE] = torch.stack([own[-1], *others.values()]).mean(0)[None]
    plane, variance = principal_plane(paths)
    samples = evaluator.samples(limit=SAMPLES)
    landscape = on_plane(
        evaluator, plane, samples, "now, on this peer's held-out data", SIZE, variance
    )
    draw(picture, job.name, landscape)
    return landscape.evaluated


def _read(path: Path) -> Tensor:
    return torch.frombuffer(bytearray(path.read_bytes()), dtype=torch.float32)
