"""Predicts with a model from `gossipctl model export`: the `Model` that `gossipd.load` returns.

The file is plain safetensors, with the weights under the names of the module's state_dict. Its
metadata entry `gossipd.inputs` holds the model's facts as JSON. `predict` takes three steps:
`inputs` converts a record, the `network` computes outputs, and `answers` makes them named numbers.

No module that a file names is imported, except for the networks of gossipd and torchvision. Code
inside a file is never run.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor, nn

from gossipd.inputs import columns as rules
from gossipd.inputs.metadata_keys import CHECKPOINT, METADATA
from gossipd.inputs.negatives import row_with_minus
from gossipd.inputs.networks import BUILT_IN, built_in, count_weights, of_torchvision
from gossipd.inputs.pictures import PictureDamaged, pixels
from gossipd.inputs.preparation import NEWEST, SIGNED, UNNAMED
from gossipd.inputs.rows import is_frame, rows_of
from gossipd.inputs.site_intercepts import TENSOR, at_site, with_intercepts
from gossipd.inputs.value_labels import class_named, without_labels
from gossipd.printable import printable, printable_lines
from gossipd.tasks import task_named
from gossipd.tasks.scoring import Scoring

# The most tensor names that an error message lists.
MAX_NAMED = 20
# A damaged file may describe a larger network than it has weights for. Up to twice its weights plus
# this many, the network is still built, so that the error can name the wrong layers.
SPARE_WEIGHTS = 10_000_000
BY_SCRIPT = "a training script made this model"
# The end of a warning about an unusual cell. An owner's matching in gossipd.toml is not applied.
UNSURE = "the answer may be wrong (give the job's words and units: gossipd.toml is not read here)"


class Model:
    """An exported model. `tensors` has its weights, and `facts` has the file's metadata:

    - `model`: the network's name and options;
    - `target`: the task, such as "class" or "value";
    - `classes`: the names of the classes or labels;
    - `shape`: the shape of one input. It is missing if a training script made the model;
    - `columns` or `images`: how a table's row or a picture becomes an input;
    - `job`, `run`, `round`, `versions`: where the model comes from;
    - `figures`: its metrics on the held-out records.

    Files of earlier versions lack the last two groups. Some models have further facts:

    - `outputs`: the number of the network's outputs;
    - `inputs`: the names of the input columns, for a table without `columns`;
    - `normal`: the mean and deviation with which pixels are normalized;
    - `have_pixels`: true if arrays have pixels from 0 to 255 although they are not uint8;
    - `event`: which of two classes is the positive one;
    - `site_intercepts`: the names of the sites that have their own *intercept*, a bias that is
      added to the outputs;
    - `site_without_intercept`: the exporting site, if it had too few records for an intercept;
    - `baseline`: a survival model's baseline hazard, which belongs to the site `figures_at`.
    """

    def __init__(self, facts: Mapping[str, Any], tensors: dict[str, Tensor]) -> None:
        self.facts = facts
        self.tensors = tensors
        self._network: nn.Module | None = None  # built at the first call of `network`
        self._site = ""

    @property
    def _is_from_script(self) -> bool:
        """Whether a training script made the model, as is assumed if the facts have no `shape`."""
        return "shape" not in self.facts

    @property
    def sites(self) -> tuple[str, ...]:
        """The names of the sites that have trained their own intercept; see `assume_site`."""
        return tuple(name for name, row in self._intercepts().items() if row.any())

    @property
    def site(self) -> str:
        """The site for which the model predicts; '' for a new site."""
        return self._site

    def assume_site(self, site: str) -> None:
        """Predict for one of the `sites` from now on, with that site's intercept, which reflects
        how frequent the outcome is there. Raises ValueError.

        By default, and with '', the model predicts for a new site, with the median of all
        intercepts. A survival model's risks are always for the site that exported the model.
        """
        known = {name.casefold(): name for name in self.sites}
        if site.casefold() == str(self.facts.get("site_without_intercept", "")).casefold():
            site = ""  # the exporting site had too few records, and has trained with the median
        # A survival model has the baseline hazard of only one site.
        is_survival_model = "baseline" in self.facts
        if site and is_survival_model:
            if not (exporting_site := str(self.facts.get("figures_at", ""))):
                raise ValueError(
                    "this file gives the risks at the site that exported it, which it does not"
                    " name; if these are the risks that you want, name no site"
                )
            if site.casefold() != exporting_site.casefold():
                raise ValueError(
                    f"this file gives the risks at {printable(exporting_site)} only; if {site!r} is"
                    " another site of the study, use the file that was exported there"
                )
        elif site and site.casefold() not in known:
            remedy = "name no site"
            if known:
                remedy = f"name one of {printable(', '.join(self.sites))}, or {remedy}"
            raise ValueError(f"the model has no intercept for {site!r}: {remedy}")
        self._site = known.get(site.casefold(), "")
        if self._network is not None:
            at_site(self._network, self._site)

    def _intercepts(self) -> dict[str, Tensor]:
        """Return the intercepts of each site, by its name. Raises ValueError."""
        if not (names := self.facts.get("site_intercepts")):
            return {}
        # One tensor holds all intercepts, with a row for each site and a column for each output.
        rows = next(
            (tensor for name, tensor in self.tensors.items() if name.endswith(TENSOR)), None
        )
        shape = (len(names), self.facts.get("outputs")) if isinstance(names, list | tuple) else None
        if rows is None or rows.shape != shape:
            raise ValueError("the model's file is damaged: its sites do not fit its intercepts")
        return dict(zip(map(str, names), rows, strict=True))

    @property
    def classes(self) -> tuple[str, ...]:
        """The names of the classes or labels; empty if the model predicts numbers."""
        return tuple(self.facts.get("classes") or ())

    def inputs(self, given: Any) -> Tensor:
        """Convert one record to the network's input, float32 [1, …]. A DataFrame gives [n, …].

        For a model of tables, the record is a row, such as `{"age": 61, "smoker": "yes"}` or a row
        of pandas. For a model of pictures, it is a file or an opened Pillow image. Otherwise it is
        an array like the training data.

        Raises ValueError if the record cannot be read. Warns about cells that are unlike the values
        in training.
        """
        if self._is_from_script:
            raise ValueError(f"{BY_SCRIPT}: prepare its inputs as the script does")
        shape = tuple(self.facts["shape"])
        if columns := self.facts.get("columns"):
            return self._table_inputs(columns, given)
        # A table's model without `columns` takes a row's numbers as they are.
        if (rows := self._named_rows(given)) is not None:
            names = self.facts.get("inputs", ())
            return torch.tensor([rules.row_numbers(names, row) for row in rows]).reshape(
                -1, len(names)
            )
        image_settings = self.facts.get("images")
        # A Pillow image is recognized by its method `convert`.
        if isinstance(given, (str, Path)) or hasattr(given, "convert"):
            if not image_settings:
                raise ValueError("the model does not know how pictures become its inputs: give an"
                                 " array like those of the training data")  # fmt: skip
            pixel_array = pixels(given, **image_settings, preparation=self.preparation)
            return self._normalize(torch.from_numpy(pixel_array)[None].float() / 255)
        return self._array_inputs(given, shape)

    def _array_inputs(self, given: Any, shape: tuple[int, ...]) -> Tensor:
        """Convert one array or tensor to the input [1, *shape]. Raises ValueError."""
        # `numpy.array` makes a copy, because torch does not accept read-only arrays, such as those
        # from pictures.
        x = given if isinstance(given, Tensor) else torch.from_numpy(numpy.array(given))
        are_pixels = x.dtype == torch.uint8 or self.facts.get("have_pixels")
        x = self._normalize(x.float() / 255) if are_pixels else x
        if x.ndim == 3 and x.shape != shape:
            x = x.permute(2, 0, 1)  # the channels were last
        if x.ndim == 2 and shape[0] == 1:
            # A grey picture may come without the dimension for its single channel.
            x = x[None]
        if x.shape != shape:
            raise ValueError(f"the model needs an input of shape {shape}, not {tuple(x.shape)}")
        return x[None].float()

    def picture_inputs(self, files: Sequence[Any]) -> tuple[Tensor, dict[int, PictureDamaged]]:
        """Convert pictures to inputs. Returns the inputs [n, …] of the readable pictures, and the
        error for each other picture by its index in `files`.
        """
        readable_inputs = []
        damaged = {}
        for place, file in enumerate(files):
            try:
                readable_inputs.append(self.inputs(file))
            except PictureDamaged as error:
                # Make a new error, because the traceback of the original would keep the pixels in
                # memory.
                damaged[place] = PictureDamaged(str(error))
        return torch.cat(readable_inputs) if readable_inputs else torch.empty(0), damaged

    def _rows(self, columns: rules.Columns, records: Any) -> list[Mapping[str, Any]]:
        """Return the records as rows. A codebook's label, such as "female", is replaced by its
        value, such as 1. Raises ValueError.
        """
        if (rows := rows_of(records, rules.read_columns(columns))) is None:
            raise ValueError(
                "the model needs a row: a dictionary of column names and values, or pandas' rows"
            )
        unlabelled = [without_labels(columns, row) for row in rows]
        if self.preparation < SIGNED:
            return [*unlabelled]
        return [row_with_minus(columns, row) for row in unlabelled]

    def _encoded_texts(
        self, columns: rules.Columns, rows: Sequence[Mapping[str, Any]]
    ) -> tuple[rules.Columns, rules.Features | None]:
        """Return the columns and the function for text features that `row_inputs` needs. Here the
        function is None, so the words of texts are hashed. A model with a base overrides this.
        """
        return columns, None

    def _table_inputs(self, columns: rules.Columns, records: Any) -> Tensor:
        """Convert one row or a DataFrame to inputs [n, width]. Each different warning about unusual
        cells is given once.
        """
        rows = self._rows(columns, records)
        input_columns, features = self._encoded_texts(columns, rows)
        x = torch.empty(len(rows), rules.width(input_columns))
        doubts = dict[str, None]()  # the warnings, as an ordered set
        for place, row in enumerate(rows):
            try:
                x[place] = torch.tensor(rules.row_inputs(input_columns, row, features))
            except ValueError as error:
                problem = str(error)
                if self._is_table(records):
                    problem = f"row {place + 1}: {problem}"
                raise ValueError(problem) from None
            doubts |= dict.fromkeys(rules.doubts(columns, row))
        for doubt in doubts:
            warnings.warn(f"{printable(doubt)}; {UNSURE}", stacklevel=3)
        return x

    def _named_rows(self, records: Any) -> list[Mapping[str, Any]] | None:
        """Return the records as rows with named cells, for a model without `columns`. Returns None
        if the records are an array. A pandas Series without the inputs' names counts as an array.
        """
        if not isinstance(records, Mapping) and not self.facts.get("inputs"):
            return None
        try:
            return rows_of(records, self.facts.get("inputs", ()))
        except ValueError:
            if is_frame(records):
                raise
            return None

    def _is_table(self, records: Any) -> bool:
        """Check whether these are several records, for which `predict` returns a list."""
        return is_frame(records) and bool(self.facts.get("columns") or self.facts.get("inputs"))

    @property
    def preparation(self) -> int:
        """The version of the preparation with which the model was trained."""
        return int(self.facts.get("preparation", UNNAMED))

    def _normalize(self, x: Tensor) -> Tensor:
        """Normalize pixels from 0 to 1 with the mean and deviation that were used in training."""
        mean, deviation = self.facts.get("normal") or (0.0, 1.0)
        return (x - mean) / deviation

    def network(self, factory: Callable[..., nn.Module] | nn.Module | None = None) -> nn.Module:
        """Return the network with its weights loaded, in evaluation mode. Raises ValueError.

        A built-in network needs no `factory`. If the job had custom code, pass the function that
        made the network. If a training script made the model, pass the script's module; its frozen
        weights are kept.
        """
        if factory is None and self._network is not None:
            return self._network
        if isinstance(factory, nn.Module):
            module = factory
        else:
            module = self._maker(factory)(
                tuple(self.facts["shape"]), self.facts["outputs"], **self.facts["model"]["options"]
            )
        self._fill(module, self._state(module))
        self._network = at_site(module, self._site).eval()
        return self._network

    def _maker(self, factory: Callable[..., nn.Module] | None) -> Callable[..., nn.Module]:
        """Return the function that builds the network, without its weights."""
        name = self.facts.get("model", {}).get("name", "")
        if self._is_from_script:
            raise ValueError(f"{BY_SCRIPT}: give the script's module, model.network(module)")
        if factory is not None:
            return factory
        if name in BUILT_IN:
            shape, columns = self._built_in_inputs()
            options = self.facts["model"].get("options", {})
            # The file's description is not trusted: building a huge network could take all memory.
            weights_in_file = sum(tensor.numel() for tensor in self.tensors.values())
            weights_described = count_weights(name, shape, self.facts.get("outputs", 1), options)
            if weights_described > 2 * weights_in_file + SPARE_WEIGHTS:
                raise ValueError(
                    "the weights are not of this network: the file describes a larger one than it"
                    " has; export it again"
                )
            return with_intercepts(built_in(name, columns), [*self._intercepts()])
        if not name.startswith("torchvision:"):
            raise ValueError(f"give the function that makes the network: {printable(name)}")
        from torchvision import models

        name = name.partition(":")[2]
        if name not in models.list_models(module=models):
            raise ValueError(f"torchvision has no classifier {name!r}")
        return of_torchvision(models, name)

    def _built_in_inputs(self) -> tuple[tuple[int, ...], rules.Columns | None]:
        """Return the input's shape and the columns for a built-in network. A model with a base
        overrides this, because its head gets the base's features.
        """
        return tuple(self.facts["shape"]), self.facts.get("columns")

    def _state(self, module: nn.Module) -> dict[str, Tensor]:
        """Return the state_dict to load into the module. A model with a base overrides this to
        apply its adapters, and may raise ValueError.
        """
        return self.tensors

    def _fill(self, module: nn.Module, state: dict[str, Tensor]) -> None:
        """Load `state` into the module. Raises ValueError. In a training script's model, frozen
        weights may be missing, because peers do not exchange them.
        """
        try:
            report = module.load_state_dict(state, strict=False)
        except RuntimeError as error:
            reason = printable_lines(str(error).replace("\t", ""))
            raise ValueError(f"the weights are not of this network: {reason}") from None
        trained = {name for name, weight in module.named_parameters() if weight.requires_grad}
        needs_all_weights = not self._is_from_script
        missing = [name for name in report.missing_keys if needs_all_weights or name in trained]
        if wrong := [*missing, *report.unexpected_keys]:
            named = ", ".join(wrong[:MAX_NAMED])
            if len(wrong) > MAX_NAMED:
                named += ", …"
            raise ValueError(
                f"the weights are not of this network; only one has {printable(named)}"
            )

    def answers(self, outputs: Tensor) -> list[dict[str, float]]:
        """Convert the network's outputs [n, k] to an answer for each of the n records.

        Depending on the task, an answer has the probability of each class or label, the predicted
        numbers in their units, or a hazard ratio and the risks by certain times. For a training
        script's model, it has the raw outputs. Raises ValueError if this version of gossipd does
        not know the model's task.
        """
        columns = self.answer_columns(outputs)
        rows = torch.stack([*columns.values()], 1).tolist()
        return [dict(zip(columns, row, strict=True)) for row in rows]

    def answer_columns(self, outputs: Tensor) -> dict[str, Tensor]:
        """Like `answers`, but return one float64 tensor [n] for each name."""
        values = outputs.detach().float().cpu()
        names: Sequence[str] = self.classes
        if "target" in self.facts:  # a script's model has no task
            task = task_named(self.facts["target"])
            columns = self.facts.get("columns") or {}
            task = task.with_baseline(self.facts.get("baseline"))
            # The outcomes' columns give the answers their units and names. A model without
            # `columns` may have the names in the fact `predicts`.
            predicted = {name: c for name, c in sorted(columns.items()) if c.get("predict")}
            values = task.answers(values, [*predicted.values()])
            names = task.answer_names(names, [*predicted] or self.facts.get("predicts") or ())
        names = names or [str(number) for number in range(values.shape[1])]
        return dict(zip(names, values.double().unbind(1), strict=True))

    def answer(self, outputs: Tensor) -> dict[str, float]:
        """Like `answers`, for the outputs of one record."""
        return self.answers(outputs.reshape(1, -1))[0]

    def predict(self, given: Any) -> Any:
        """Return the answer for one record, or a list of answers for a DataFrame. See `inputs` for
        the forms of a record, and `answers` for the result.
        """
        x = self.inputs(given)
        with torch.no_grad():
            if self._is_table(given):
                return self.answers(self._outputs(x)) if len(x) else []
            return self.answer(self._outputs(x))

    def _outputs(self, x: Tensor) -> Tensor:
        outputs: Tensor = self.network()(x)
        return outputs

    def decide(self, given: Any, *, threshold: float | None = None, event: str = "") -> Any:
        """Return the predicted class of one record, or the labels that apply to it. For a
        DataFrame, return a list. Raises ValueError.

        With two classes, `event` names the positive class; the default comes from the job. That
        class is chosen if its probability is above `threshold`, by default 0.5.
        """
        scoring = self.scoring(threshold=threshold, event=event)
        if not len(x := self.inputs(given)):
            return []
        with torch.no_grad():
            answers = self.answer_columns(self._outputs(x).reshape(len(x), -1))
        if (decisions := scoring.task.decisions(answers, scoring)) is None:
            raise ValueError("the model predicts numbers, and decides nothing: use predict")
        return decisions if self._is_table(given) else decisions[0]

    def scoring(self, *, threshold: float | None = None, event: str = "") -> Scoring:
        """Return the settings with which `decide` turns probabilities into classes. The result's
        `event_name` is the class to which the threshold applies. Raises ValueError for a threshold
        or an event that does not fit the model.
        """
        if "target" not in self.facts:
            raise ValueError(f"{BY_SCRIPT}: only the script knows what its outputs mean")
        task = task_named(self.facts["target"])
        width = self.facts.get("outputs", 1)
        if event and not task.has_classes:
            raise ValueError("only one of two classes can be the event; the model has no classes")
        # Get the names of the answers by converting dummy outputs.
        names = [*self.answers(torch.zeros(1, width))[0]]
        event = class_named(self.facts.get("columns") or {}, event)  # it may be a codebook's label
        scoring = Scoring.of(task, classes=names, event=event or self.facts.get("event", ""))
        if threshold is None:
            return scoring
        if not task.gives_probabilities or (task.has_classes and width != 2):
            has = f"{width} classes" if task.has_classes else "no probabilities"
            raise ValueError(f"a threshold is for two classes or for labels; the model has {has}")
        if not 0 < threshold < 1:
            raise ValueError(f"the threshold is a probability between 0 and 1, not {threshold:g}")
        return replace(scoring, threshold=threshold)


def facts_of(metadata: Mapping[str, str], path: Path) -> dict[str, Any]:
    """Parse and check the facts in a file's metadata. Raises ValueError."""
    if METADATA not in metadata:
        what = "is a checkpoint" if CHECKPOINT in metadata else "does not say what its inputs mean"
        raise ValueError(f"{path} {what}; export it again with gossipctl")
    try:
        facts = json.loads(metadata[METADATA])
        model = facts.get("model", {})
        shape = facts.get("shape", [1])
        # The network is built from these values, so all sizes must be positive integers.
        is_sound = isinstance(model.get("options", {}), dict) and all(
            type(size) is int and size > 0 for size in [*shape, facts.get("outputs", 1)]
        )
    except (ValueError, AttributeError, TypeError, RecursionError):
        is_sound = False
    if not is_sound:
        raise ValueError(f"{path} is damaged: what it says of its model cannot be read")
    if isinstance(version := facts.get("preparation"), int) and version > NEWEST:
        raise ValueError(f"{path} needs version {version} of the preparation; upgrade gossipd")
    return dict(facts)
