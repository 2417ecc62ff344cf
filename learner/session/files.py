"""Saves and resumes checkpoints, and exports and imports models.

A checkpoint has the whole training state of a run. An exported file has only the model, for use
outside gossipd. Both carry metadata: the model's figures, and its *meaning*, which describes the
inputs and outputs.

A checkpoint stores the flat vector `trainer.x`, [1, d], as the tensor "x". Its first
`layout.trained` values are the parameters, of which the last `layout.fixed` are frozen. The
averaged buffers follow, and *kept* buffers stay outside the vector.
"""

from __future__ import annotations

import json
import logging
import time
from functools import partial
from pathlib import Path
from typing import Any

import torch

from gossipd.messages import Message
from learner.data.dataset import Dataset
from learner.errors import LearnerError, on_error
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import AS_RELEASED, BY_OUTPUTS, Job
from learner.metadata.checkpoint_metadata import FREEZING, CheckpointMetadata, checkpoint_files
from learner.metadata.model_figures import BEST, LAST
from learner.model import checkpoint, fragments, model_file
from learner.model.new_file import NewFile
from learner.model.origin import origin
from learner.protocol import messages
from learner.session.background_files import BackgroundFiles
from learner.session.figures import for_file
from learner.session.local_model import LocalModel, accuracy_and_loss
from learner.training.evaluation import Evaluation, baseline_of, scoring_of

logger = logging.getLogger("learner")

# A checkpoint has this tensor if the algorithm's `finish` hook is still to be called.
AWAITS_FINISH = "awaits_finish"
NOT_PRIVATE = (
    "a job without privacy has trained this model, and this private job would send it. If it has"
    " seen public data only, import a file with its weights alone (gossipd manual privacy)"
)


class ModelFiles:
    """Writes and reads the files of one run's model. Its methods raise LearnerError."""

    def __init__(
        self,
        model: LocalModel,
        folder: Path,
        posted_job: str,
        least_records: int,
        background: BackgroundFiles,
    ) -> None:
        """`folder` has the run's checkpoints and is named after the run. `posted_job` is the job's
        JSON text, which each checkpoint carries. A metric is written to a file only if it rests on
        at least `least_records` records.
        """
        self._least_records = least_records
        self._model = model
        self.folder = folder
        self._background = background
        self._posted_job = posted_job
        # The figures of a script's resumed checkpoint. The key is (round, checksum), so that they
        # apply only while the model has not changed.
        self._restored_figures: dict[tuple[int, float], Any] = {}

    def export(self, command: messages.Export) -> messages.Exported:
        """Write the model for `gossipd.load`, with its metrics."""
        path = Path(command.path)
        self._background.wait_for_path(path)
        model = self._model
        evaluation = self._evaluation_for_export()
        description = self._metadata(evaluation, command.chosen_on)
        tensors, metadata = checkpoint.export_contents(model.trainer.module(), description)
        file = NewFile(path, tensors, metadata, vector=model.trainer.x)
        pending = self._background.write(file, in_background=command.in_background)
        figures = model.figures(evaluation, command.chosen_on)
        return messages.Exported(command.path, file.contents.size_bytes, figures, pending)

    def export_to_memory(self, chosen_on: str = "") -> bytes:
        """Return the bytes of the file that `export` would write."""
        metadata = self._metadata(self._evaluation_for_export(), chosen_on)
        return checkpoint.exported_bytes(self._model.trainer.module(), metadata)

    def _evaluation_for_export(self) -> Evaluation | None:
        model = self._model
        return model.evaluation if model.job.trains_script else model.evaluate_if_changed()

    def import_model(self, path: str) -> messages.Imported:
        """Replace the model by that of an exported file or a checkpoint."""
        model = self._model
        layout = self._model.layout
        if model.job.privacy.active and model_file.is_without_privacy(Path(path)):
            raise LearnerError("job", NOT_PRIVATE)
        other = model_file.base_in(Path(path))
        if other is not None and (base := model.job.base) and other.digest != base.digest:
            reason = (
                f"{path} was trained on other files of a base ({other}) than this job's ({base})"
            )
            raise LearnerError("layout", Message(reason, "import a model of this job"))
        module = model.trainer.module()
        imported = model_file.read(Path(path), module, layout)
        fixed = slice(layout.trained - layout.fixed, layout.trained)
        # Peers do not send frozen weights, so these must stay the same.
        if not torch.equal(imported.vector[fixed], model.trainer.x[0, fixed].cpu()):
            raise LearnerError(
                "layout",
                Message(
                    f"the frozen weights in {path} are not those of the network, so its trained"
                    " weights do not fit",
                    "import a checkpoint of this job (exported models have the adapters in their"
                    " weights)",
                ),
            )
        put_back = partial(layout.put_kept, module, layout.kept(module))
        with model.undone_on_error(mixes=False), on_error(put_back):
            layout.put_kept(module, imported.kept)
            evaluation = model.replace(imported.vector)
        # The current round stays. The file's additional rounds count as those of earlier runs.
        trained = max(model.trained, imported.trained)
        model.earlier_rounds = trained - model.round
        return messages.Imported(path, model.round, trained, *accuracy_and_loss(evaluation))

    def save(
        self, *, evaluates: bool = False, in_background: bool = False
    ) -> messages.CheckpointSaved:
        """Write a checkpoint, with the model's metrics if they are known. If `evaluates` is true,
        compute them first. This works in the middle of a round too; the exchange decides which
        state of that round is saved. With `in_background`, a large checkpoint is left pending.
        """
        self._background.wait(lambda file: isinstance(file, checkpoint.NewCheckpoint))
        started = time.perf_counter()
        model = self._model
        evaluation = model.evaluate_if_changed() if evaluates else model.evaluation
        # A new file would lack the training state that the final one has.
        if model.is_resting and (saved := checkpoint_files(self.folder)):
            seconds = time.perf_counter() - started
            figures = model.figures(evaluation)
            return messages.CheckpointSaved(str(saved[0]), model.round, seconds, figures)
        # The columns are left out, because the checkpoint has them in its job.
        meaning = {
            key: value for key, value in self._metadata(evaluation).items() if key != "columns"
        }
        # Which layers are frozen can depend on how the head is found, so record that. Earlier
        # releases took the last assigned layer (AS_RELEASED); BY_OUTPUTS traces the outputs.
        if model.job.depends_on_freezing:
            meaning[FREEZING] = AS_RELEASED if model.job.model.freezes_as_released else BY_OUTPUTS
        finish_flag = {AWAITS_FINISH: torch.ones(1)} if model.awaits_finish else {}
        tensors = model.exchange.state() | finish_flag
        metadata = CheckpointMetadata(
            model.round, self._posted_job, model.layout.digest, model.trained
        )
        file = checkpoint.NewCheckpoint(
            self.folder,
            checkpoint.Checkpoint(metadata, tensors, meaning),
            in_use=self._background.temporary_paths,
        )
        pending = self._background.write(file, in_background=in_background)
        model.saved_in = file.path
        seconds = time.perf_counter() - started
        figures = model.figures(evaluation)
        return messages.CheckpointSaved(str(file.path), model.round, seconds, figures, pending)

    def is_state_saved(self) -> bool:
        """Whether a complete checkpoint has the present state. One that is pending may fail, and
        does not count."""
        path = self._model.saved_in
        return path is not None and path.exists()

    def resume(self, earlier: tuple[tuple[str, str, bool], ...]) -> str:
        """Continue from this run's newest checkpoint, and return ''.

        If there is none, continue from the first of the `earlier` runs whose model has the same
        layout, and return its name, or '' if none fits. `messages.Configure` describes `earlier`.
        """
        digest = self._model.layout.digest
        if (saved := self._newest(self.folder)) is not None and not self._is_outdated(saved):
            if saved.metadata.layout != digest:
                raise LearnerError(
                    "checkpoint",
                    Message(
                        f"the checkpoint in {self.folder} is of another model than the job's code"
                        " and data make now",
                        "put them back, or move the checkpoints away",
                    ),
                )
            self._restore(saved)
            if self._model.job.trains_script and (figures := saved.meaning.get("figures")):
                self._restored_figures = {(self._model.round, self._model.checksum): figures}
            return ""
        for folder, layout, continues_training in earlier:
            if layout != digest or (saved := self._newest(Path(folder))) is None:
                continue
            # Secure aggregation must not start from a model that only this peer has, because that
            # could reveal the model.
            if not self._model.exchange.may_start_from(saved.tensors):
                logger.info("the model in %s is this peer's own, and is not continued", folder)
                continue
            if continues_training:
                self._restore(saved)
                self._drop_scaffold_memory(saved)
            else:
                self._take_weights(saved)
            return Path(folder).name
        return ""

    def _drop_scaffold_memory(self, saved: checkpoint.Checkpoint) -> None:
        """Clear the algorithm's state if a script's job has changed from SCAFFOLD to another."""
        job = self._model.job
        if not job.trains_script or job.algorithm.name == SCAFFOLD:
            return
        if json.loads(saved.metadata.job)["algorithm"]["name"] == SCAFFOLD:
            self._model.algorithm.memory = {}

    def _is_outdated(self, saved: checkpoint.Checkpoint) -> bool:
        """Return whether an untrained checkpoint has other frozen layers than the job's code makes
        now. That happens if the neighbours have refused them, and the owner has corrected them."""
        model = self._model
        layout = self._model.layout
        if saved.metadata.trained or not layout.fixed:
            return False
        if saved.metadata.layout != layout.digest:
            return True
        fixed = slice(layout.trained - layout.fixed, layout.trained)
        return not torch.equal(saved.tensors["x"][0, fixed], model.trainer.x[0, fixed].cpu())

    def _newest(self, folder: Path) -> checkpoint.Checkpoint | None:
        """The newest intact checkpoint in `folder`; damaged ones are logged."""
        # To save a copy, a script's weights are read directly into the trainer. That overwrites its
        # model, so the checkpoint must be sure to be used. This run's always is. An earlier run's
        # is if the exchange accepts any state, even {}, which secure aggregation does not.
        will_be_used = folder == self.folder or self._model.exchange.may_start_from({})
        reads_in_place = self._model.job.trains_script and will_be_used
        into = {"x": self._model.trainer.x} if reads_in_place else {}
        saved, warnings = checkpoint.load_newest(folder, into)
        for warning in warnings:
            logger.warning("%s", warning)
        return saved

    def _restore(self, saved: checkpoint.Checkpoint) -> None:
        """Take the checkpoint's whole state: weights, optimizer, batches and round."""
        model = self._model
        if saved.is_model_only:
            logger.warning("this run has kept only its model: optimizer and algorithm begin anew")
        model.exchange.restore(saved.tensors)
        model.awaits_finish = AWAITS_FINISH in saved.tensors
        # An earlier run with the same settings may have had more rounds than this job.
        model.round = min(saved.metadata.round, model.job.training.rounds)
        model.earlier_rounds = saved.metadata.trained - model.round

    def _take_weights(self, saved: checkpoint.Checkpoint) -> None:
        """Take only the checkpoint's model, without the frozen weights that no peer sends."""
        trainer = self._model.trainer
        layout = self._model.layout
        module = trainer.module()
        layout.put_kept(module, model_file.kept_in(saved.tensors, module, layout))
        # The two ranges of the vector before and after the frozen values.
        unfrozen = slice(0, layout.trained - layout.fixed), slice(layout.trained, layout.dimension)
        trainer.put(fragments.take(saved.tensors["x"], unfrozen), unfrozen)
        self._model.earlier_rounds = saved.metadata.trained

    def _metadata(self, evaluation: Evaluation | None, chosen_on: str = "") -> dict[str, Any]:
        model = self._model
        shown = model.figures(evaluation, chosen_on)
        meaning = meaning_of(model.job, model.data)
        if model.job.data.task.has_events and not model.job.trains_script:
            # A survival model needs its baseline hazard to predict probabilities.
            module = model.trainer.module()
            meaning |= baseline_of(module, model.job, model.data, self._least_records)
        figures = for_file(evaluation, shown, self._least_records)
        # Prefer the stored figures: a later script may evaluate differently, or not at all.
        if self._restored_figures and not chosen_on:
            figures = self._restored_figures.get((model.round, model.checksum), figures)
        return meaning | origin(
            model.job,
            run=self.folder.name,
            round=model.round,
            trained=model.trained,
            figures=figures,
            which=BEST if chosen_on else LAST,
            chosen_on=shown.get("chosen_on", chosen_on),
        )


def meaning_of(job: Job, data: Dataset) -> dict[str, Any]:
    """Describe the inputs and outputs of a job's model, for an exported file. For a training
    script's model, only the script knows them.
    """
    meaning: dict[str, Any] = {"model": {"name": job.model.name, "options": job.model.options}}
    if job.data.source == "none":
        return meaning
    # `figures_at` names the site whose records gave the metrics.
    if job.model.site_intercepts:
        meaning |= {"site_intercepts": job.model.site_intercepts, "figures_at": data.site}
        if data.site_without_intercept:
            meaning["site_without_intercept"] = data.site_without_intercept
    elif data.site:
        meaning["figures_at"] = data.site
    if job.model.base:
        meaning["base"] = dict(job.model.pinned)
        meaning["model"]["trained"] = job.model.trained
    meaning |= {
        "target": job.data.target,
        "shape": data.input_shape, "outputs": data.classes, "classes": data.class_names,
        "have_pixels": data.have_pixels, "preparation": data.preparation,
    }  # fmt: skip
    if event := scoring_of(job, data).event_name:
        meaning["event"] = event
    # For pictures: how they are decoded and normalized.
    if (look := data.look) is not None:
        images = {"size": look.size, "white": look.white, "colours": look.colours}
        window = {"window": look.window} if look.window else {}
        meaning |= {"images": {**images, **window}, "normal": data.normal}
        meaning |= {"brightness": job.data.image_brightness} if job.data.image_brightness else {}
    if job.data.columns:
        return {**meaning, "columns": job.data.columns}
    if data.inputs:
        wanted = job.data.options.get("target", ())
        predicts = [wanted] if isinstance(wanted, str) else list(wanted)
        return {**meaning, "inputs": data.inputs, "predicts": predicts}
    return meaning
