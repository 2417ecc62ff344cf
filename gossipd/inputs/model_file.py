"""Use an exported model on new data: `gossipd.load(FILE)`.

The file is plain safetensors: the weights under the names of the module's state_dict. Its metadata
`gossipd.inputs` say what the inputs and outputs mean, and where the model comes from.

Nothing that a file names is imported, apart from the networks of gossipd and torchvision, and
code inside it is never run.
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
from gossipd.inputs.networks import BUILT_IN, built_in, count_weights, of_torchvision
from gossipd.inputs.pictures import PictureDamaged, pixels
from gossipd.inputs.preparation import NEWEST, UNNAMED
from gossipd.inputs.rows import is_frame, rows_of
from gossipd.inputs.site_intercepts import TENSOR, at_site, with_intercepts
from gossipd.inputs.value_labels import class_named, without_labels
from gossipd.printable import printable, printable_lines
from gossipd.tasks import task_named
from gossipd.tasks.scoring import Scoring

MAX_NAMED = 20
SPARE_WEIGHTS = 10_000_000  # a smaller difference is named layer by layer
BY_SCRIPT = "a training script made this model"
UNSURE = "the answer may be wrong (give the job's words and units: gossipd.toml is not read here)"


class Model:
    """An exported model. `facts` has what its file says: `model`, `classes`, `target`, `shape` of
    an input, `columns` or `images`; and `job`, `run`, `round`, `versions`, and `figures` on the
    held-out records, which files of earlier versions lack."""

    def __init__(self, facts: Mapping[str, Any], tensors: dict[str, Tensor]) -> None:
        self.facts = facts
        self.tensors = tensors
        self._network: nn.Module | None = None
        self._site = ""

    @property
    def sites(self) -> tuple[str, ...]:
        """The sites that have trained an intercept of their own; see `assume_site`."""
        return tuple(name for name, row in self._intercepts().items() if row.any())

    @property
    def site(self) -> str:
        """The site for which the model answers, '' for a new one."""
        return self._site

    def assume_site(self, site: str) -> None:
        """Answer with the base rate of one of the `sites`. At first, and with '', the model answers
        for a new site, with the median of their intercepts. Risks by a time are always those of
        the site that exported the model. Raises ValueError."""
        known = {name.casefold(): name for name in self.sites}
        if site.casefold() == str(self.facts.get("site_without_intercept", "")).casefold():
            site = ""  # the exporting site had too few records, and has trained with the median
        if site and "baseline" in self.facts:
            if not (own := str(self.facts.get("figures_at", ""))):
                raise ValueError(
                    "this file gives the risks at the site that exported it, which it does not"
                    " name; if these are the risks that you want, name no site"
                )
            if site.casefold() != own.casefold():
                raise ValueError(
                    f"this file gives the risks at {printable(own)} only; if {site!r} is another"
                    " site of the study, use the file that was exported there"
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
        rows = next(
            (tensor for name, tensor in self.tensors.items() if name.endswith(TENSOR)), None
        )
        shape = (len(names), self.facts.get("outputs")) if isinstance(names, list | tuple) else None
        if rows is None or rows.shape != shape:
            raise ValueError("the model's file is damaged: its sites do not fit its intercepts")
        return dict(zip(map(str, names), rows, strict=True))

    @property
    def classes(self) -> tuple[str, ...]:
        """The names of the classes or labels, () for numbers."""
        return tuple(self.facts.get("classes") or ())

    def inputs(self, given: Any) -> Tensor:
        """What the network takes for one record, float32 [1, …]: for a table a row such as
        `{"age": 61, "smoker": "yes"}` or one of pandas, for images a file or an opened Pillow
        image, otherwise an array like those of the training data. For a DataFrame it is [n, …].
        Raises ValueError if it cannot be read, and warns of cells that are unlike those of
        training."""
        if "shape" not in self.facts:
            raise ValueError(f"{BY_SCRIPT}: prepare its inputs as the script does")
        shape = tuple(self.facts["shape"])
        if columns := self.facts.get("columns"):
            return self._table_inputs(columns, given)
        if (rows := self._named_rows(given)) is not None:
            names = self.facts.get("inputs", ())
            return torch.tensor([rules.row_numbers(names, row) for row in rows]).reshape(
                -1, len(names)
            )
        look = self.facts.get("images")
        if isinstance(given, (str, Path)) or hasattr(given, "convert"):
            if not look:
                raise ValueError("the model does not know how pictures become its inputs: give an"
                                 " array like those of the training data")  # fmt: skip
            seen = pixels(given, **look, preparation=self.preparation)
            return self._normal(torch.from_numpy(seen)[None].float() / 255)
        # A copy, because torch does not accept arrays that cannot be written to, as of pictures.
        x = given if isinstance(given, Tensor) else torch.from_numpy(numpy.array(given))
        are_pixels = x.dtype == torch.uint8 or self.facts.get("have_pixels")
        x = self._normal(x.float() / 255) if are_pixels else x
        if x.ndim == 3 and x.shape != shape:
            x = x.permute(2, 0, 1)  # the channels were last
        if x.ndim == 2 and shape[0] == 1:
            x = x[None]
        if x.shape != shape:
            raise ValueError(f"the model needs an input of shape {shape}, not {tuple(x.shape)}")
        return x[None].float()

    def picture_inputs(self, files: Sequence[Any]) -> tuple[Tensor, dict[int, PictureDamaged]]:
        """The inputs [n, …] of the pictures that can be read, and by their place what is wrong with
        the others."""
        read = []
        damaged = {}
        for place, file in enumerate(files):
            try:
                read.append(self.inputs(file))
            except PictureDamaged as error:
                damaged[place] = PictureDamaged(str(error))  # without its frames' pixels
        return torch.cat(read) if read else torch.empty(0), damaged

    def _rows(self, columns: rules.Columns, records: Any) -> list[Mapping[str, Any]]:
        if (rows := rows_of(records, rules.read_columns(columns))) is None:
            raise ValueError(
                "the model needs a row: a dictionary of column names and values, or pandas' rows"
            )
        return [without_labels(columns, row) for row in rows]

    def _encoded_texts(
        self, columns: rules.Columns, rows: Sequence[Mapping[str, Any]]
    ) -> tuple[rules.Columns, rules.Features | None]:
        """Return the columns and the text features for `row_inputs`. Without features, it hashes
        the words."""
        return columns, None

    def _table_inputs(self, columns: rules.Columns, records: Any) -> Tensor:
        rows = self._rows(columns, records)
        wide, features = self._encoded_texts(columns, rows)
        x = torch.empty(len(rows), rules.width(wide))
        doubts = dict[str, None]()
        for place, row in enumerate(rows):
            try:
                x[place] = torch.tensor(rules.row_inputs(wide, row, features))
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
        """Return the rows for a model of plain numbers, or None for an array. A Series without the
        inputs' names counts as an array."""
        if not isinstance(records, Mapping) and not self.facts.get("inputs"):
            return None
        try:
            return rows_of(records, self.facts.get("inputs", ()))
        except ValueError:
            if is_frame(records):
                raise
            return None

    def _is_table(self, records: Any) -> bool:
        """Whether these are the records of a DataFrame, which get a list of answers."""
        return is_frame(records) and bool(self.facts.get("columns") or self.facts.get("inputs"))

    @property
    def preparation(self) -> int:
        """The version of the preparation with which the model was trained."""
        return int(self.facts.get("preparation", UNNAMED))

    def _normal(self, x: Tensor) -> Tensor:
        """Pixels from 0 to 1 as the network was trained on them."""
        mean, deviation = self.facts.get("normal") or (0.0, 1.0)
        return (x - mean) / deviation

    def network(self, factory: Callable[..., nn.Module] | nn.Module | None = None) -> nn.Module:
        """The network with its weights, in evaluation mode.

        A model of own code needs the function that the job names, and that of a training script the
        script's module, which keeps its frozen weights. Raises ValueError."""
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
        name = self.facts.get("model", {}).get("name", "")
        if "shape" not in self.facts:
            raise ValueError(f"{BY_SCRIPT}: give the script's module, model.network(module)")
        if factory is not None:
            return factory
        if name in BUILT_IN:
            shape, columns = self._built_in_inputs()
            options = self.facts["model"].get("options", {})
            in_file = sum(tensor.numel() for tensor in self.tensors.values())
            wanted = count_weights(name, shape, self.facts.get("outputs", 1), options)
            if wanted > 2 * in_file + SPARE_WEIGHTS:  # making it could take all memory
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
        """The shape and the columns for which a built-in network is made."""
        return tuple(self.facts["shape"]), self.facts.get("columns")

    def _state(self, module: nn.Module) -> dict[str, Tensor]:
        """The file's weights for the module. Raises ValueError."""
        return self.tensors

    def _fill(self, module: nn.Module, state: dict[str, Tensor]) -> None:
        """Load the weights. Frozen ones may be missing, because training scripts do not send
        them. Raises ValueError."""
        try:
            report = module.load_state_dict(state, strict=False)
        except RuntimeError as error:
            reason = printable_lines(str(error).replace("\t", ""))
            raise ValueError(f"the weights are not of this network: {reason}") from None
        trained = {name for name, weight in module.named_parameters() if weight.requires_grad}
        is_whole = "shape" in self.facts
        missing = [name for name in report.missing_keys if is_whole or name in trained]
        if wrong := [*missing, *report.unexpected_keys]:
            named = ", ".join(wrong[:MAX_NAMED])
            if len(wrong) > MAX_NAMED:
                named += ", …"
            raise ValueError(
                f"the weights are not of this network; only one has {printable(named)}"
            )

    def answers(self, outputs: Tensor) -> list[dict[str, float]]:
        """What the network's outputs [n, k] say of n records: the probability of each class or
        label, the predicted numbers in their units, or a hazard ratio and the risks by some times.
        Of a script's model, the outputs. Raises ValueError if this version does not know the
        model's task."""
        columns = self.answer_columns(outputs)
        rows = torch.stack([*columns.values()], 1).tolist()
        return [dict(zip(columns, row, strict=True)) for row in rows]

    def answer_columns(self, outputs: Tensor) -> dict[str, Tensor]:
        """Like `answers`, but with a float64 [n] for each name."""
        values = outputs.detach().float().cpu()
        names: Sequence[str] = self.classes
        if "target" in self.facts:
            task = task_named(self.facts["target"])
            columns = self.facts.get("columns") or {}
            task = task.with_baseline(self.facts.get("baseline"))
            predicted = {name: c for name, c in sorted(columns.items()) if c.get("predict")}
            values = task.answers(values, [*predicted.values()])
            names = task.answer_names(names, [*predicted] or self.facts.get("predicts") or ())
        names = names or [str(number) for number in range(values.shape[1])]
        return dict(zip(names, values.double().unbind(1), strict=True))

    def answer(self, outputs: Tensor) -> dict[str, float]:
        """Like `answers`, for the outputs of one record."""
        return self.answers(outputs.reshape(1, -1))[0]

    def predict(self, given: Any) -> Any:
        """The answer for one record, see `inputs` and `answer`; for a DataFrame, a list of them."""
        x = self.inputs(given)
        with torch.no_grad():
            if self._is_table(given):
                return self.answers(self._outputs(x)) if len(x) else []
            return self.answer(self._outputs(x))

    def _outputs(self, x: Tensor) -> Tensor:
        outputs: Tensor = self.network()(x)
        return outputs

    def decide(self, given: Any, *, threshold: float | None = None, event: str = "") -> Any:
        """The class of one record, or its labels. Of two classes it is the `event` (by default the
        job's) if the probability of that is above the `threshold` (0.5). For a DataFrame, a list
        of them. Raises ValueError."""
        scoring = self.scoring(threshold=threshold, event=event)
        if not len(x := self.inputs(given)):
            return []
        with torch.no_grad():
            answers = self.answer_columns(self._outputs(x).reshape(len(x), -1))
        if (decisions := scoring.task.decisions(answers, scoring)) is None:
            raise ValueError("the model predicts numbers, and decides nothing: use predict")
        return decisions if self._is_table(given) else decisions[0]

    def scoring(self, *, threshold: float | None = None, event: str = "") -> Scoring:
        """How the model decides, see `decide`; `event_name` is the class that a threshold is for.
        Raises ValueError for a threshold or an event that the model cannot have."""
        if "target" not in self.facts:
            raise ValueError(f"{BY_SCRIPT}: only the script knows what its outputs mean")
        task = task_named(self.facts["target"])
        width = self.facts.get("outputs", 1)
        if event and not task.has_classes:
            raise ValueError("only one of two classes can be the event; the model has no classes")
        names = [*self.answers(torch.zeros(1, width))[0]]
        event = class_named(self.facts.get("columns") or {}, event)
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
    """Parse the description of the model in a file's metadata. Raises ValueError."""
    if METADATA not in metadata:
        what = "is a checkpoint" if CHECKPOINT in metadata else "does not say what its inputs mean"
        raise ValueError(f"{path} {what}; export it again with gossipctl")
    try:
        facts = json.loads(metadata[METADATA])
        model = facts.get("model", {})
        shape = facts.get("shape", [1])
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
