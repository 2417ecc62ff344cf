"""Train the models `alone` and `at home` beside the daemon, for `compare` and `model export`.

All functions raise ControlError.
"""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from cli.transfers import export_model, gather_models, write_errors
from cli.whole_files import written
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call
from learner.metadata.model_figures import about_export

if TYPE_CHECKING:
    from gossipd.api.comparison import ModelComparison
    from gossipd.api.metrics import StoredRound
    from gossipd.api.models import ExportedModel

LIMIT_S = 600
LOOKED_AT = 10_000  # rounds


def export_own(target: Target, path: Path, name: str) -> ExportedModel:
    """Train a model as `gossipctl compare` does, and write it to a file.

    The result is that of model.export, and says `which` model it is."""
    with gathered(target) as folder:
        answer = studied(folder, seconds=LIMIT_S, train=[name], export=True)
        if name not in answer["models"]:
            raise ControlError(REFUSED, "there is no joint model yet; wait for the first round")
        picked = answer["models"][name]["picked"]
        if picked is not None and not picked["complete"]:
            raise ControlError(
                REFUSED,
                f"{LIMIT_S} seconds were too few to train this model; give it more: gossipctl"
                " compare --limit SECONDS --export FOLDER",
            )
        about = about_export(folder / f"{name}.safetensors", wanted=name)
        size = copy_model(folder / f"{name}.safetensors", path)
    return {"path": str(path.absolute()), "size_bytes": size, **about}


def copy_model(file: Path, path: Path) -> int:
    """Write a model to where its owner wants it. Returns its size in bytes."""
    with write_errors(path), written(path) as copy, file.open("rb") as model:
        shutil.copyfileobj(model, copy)
    return file.stat().st_size


@contextmanager
def gathered(target: Target) -> Iterator[Path]:
    """Yield a temporary folder with the joint models, and what the daemon says about them."""
    patient = target._replace(timeout_s=MAX_TIMEOUT_S)
    with tempfile.TemporaryDirectory(prefix="gossipctl-") as name:
        folder = Path(name)
        gather_models(patient, folder, moments=1, neighbours=False)
        about = json.loads((folder / "about.json").read_text(encoding="utf-8"))
        model = json.loads(about["job"])["model"]
        # Only an exported file has the buffers that a peer keeps, and names this peer's site.
        needs_file = model["buffers"] == "keep" or model.get("site_intercepts")
        export_joint(patient, folder, ("last", "best") if needs_file else ("best",))
        yield folder


def export_joint(target: Target, folder: Path, names: Sequence[str]) -> None:
    """Write those of the models `last` and `best` that exist, as NAME.safetensors."""
    for name in names:
        try:
            wanted = {"best": True} if name == "best" else {}
            export_model(target, folder / f"{name}.safetensors", **wanted)
        except ControlError as error:
            kind = error.data.get("kind") if isinstance(error.data, dict) else None
            if kind != "not_training":  # else there is no such model yet
                raise


def studied(folder: Path, **options: Any) -> ModelComparison:
    """Compare the models in a `gathered` folder. The keywords are fields of `Compare`."""
    from cli.programs import ask_about  # imported here: few commands need them
    from gossipd_study.questions import Compare

    return cast("ModelComparison", ask_about(folder, Compare(str(folder), **options)))


def history_of(target: Target) -> list[StoredRound]:
    """Return the metrics of the newest rounds."""
    return list(call(target, "metrics.get", {"limit": LOOKED_AT})["history"])


def had_partners(history: list[StoredRound]) -> bool:
    """Whether any of these rounds has mixed another peer's model."""
    return any(row.get("mixed") for row in history)
