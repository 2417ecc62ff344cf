"""Makes predictions with an exported model that has a base, by the same `Encoder` as in training.

If the base was frozen, the model's file has only the head. If the base was fine-tuned, the file
also has the LoRA adapters or all weights, and the base's own files supply the rest.

Two entries of the file's metadata (`gossipd.inputs.model_file`) decide the cases here:
- `facts["model"]["trained"]` is "head" for a frozen base, "adapters" for LoRA, or "all";
- `facts["columns"]` exists if a record is a table's row, in which the base reads the texts or the
  pictures. Without it, a record is one picture.

The private methods override those of `Model`, which explains them.
"""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from gossipd.bases import tuned
from gossipd.bases.adapters import with_adapters
from gossipd.bases.encoder import Cut, Encoder
from gossipd.bases.pin import PICTURES, BaseError
from gossipd.exports.finding import Search
from gossipd.inputs import columns as rules
from gossipd.inputs.model_file import Model
from gossipd.inputs.pictures import PictureDamaged, each_seen, least_side
from gossipd.inputs.preparation import WHOLE
from gossipd.inputs.rows import is_frame

AT_ONCE = 16  # the number of records in one forward pass through a fine-tuned base


class ModelWithBase(Model):
    """A `Model` with a base. It also accepts a list of pictures, rows or texts, and then returns a
    list of answers.

    If the model reads only one column, a plain text can be given in place of a row. In a row, a
    picture is given by its path.
    """

    def __init__(
        self, facts: Mapping[str, Any], tensors: dict[str, Tensor], search: Search
    ) -> None:
        super().__init__(facts, tensors)
        self.base = search.base
        self._search = search
        self._is_frozen = facts.get("model", {}).get("trained", "head") == "head"

    @functools.cached_property
    def encoder(self) -> Encoder:
        """The base, which is found and loaded at the first use. Raises BaseError (a ValueError),
        OSError.
        """
        # If the base is not found, the error suggests this call.
        folder = self._search.folder("gossipd.load(FILE, base=FOLDER)")
        try:
            encoder = Encoder.of(folder, prefix=self.base.prefix)
        except BaseError as error:
            raise BaseError(f"the base {self.base.name} cannot be used: {error}") from error
        if (encoder.kind, encoder.width) != (self.base.kind, self.base.width):
            raise BaseError(f"{self.base.name} does not give the features that the model needs")
        return encoder.prepared_by(self.preparation)

    def cut(self, texts: Iterable[str]) -> Cut:
        return self.encoder.cut(texts, length=None if self._is_frozen else tuned.TOKENS)

    @property
    def text_width(self) -> int:
        """The number of inputs for one text: features for a frozen base, else token ids."""
        return self.base.width if self._is_frozen else tuned.TOKENS

    def encoded(self, records: Iterable[Any]) -> Tensor:
        """Convert texts, or Pillow images from `gossipd.inputs.pictures.seen`, to the network's
        inputs [n, …]. A frozen base is not part of the network, so the inputs are its features. A
        fine-tuned base is part of it, so they are pixels or token ids.
        """
        if self._is_frozen:
            return self.encoder.features(records)
        prepared = [tuned.inputs(self.encoder, [record]) for record in records]
        shape = self.facts["shape"] if self.base.kind == PICTURES else [tuned.TOKENS]
        return torch.cat([torch.empty(0, *shape), *prepared])

    def inputs(self, given: Any) -> Tensor:
        """Convert one record or a list of records to the network's inputs [n, …]; see
        `Model.inputs`. Pictures are files or Pillow images, of any size.
        """
        if self.facts.get("columns"):
            return super().inputs(given)
        pictures = given if self._is_table(given) else [given]
        # A Pillow image is recognized by its method `convert`.
        if not all(
            isinstance(picture, str | Path) or hasattr(picture, "convert") for picture in pictures
        ):
            raise ValueError(
                "the model needs a picture: a file or a Pillow image, or a list of them; for an"
                " array, PIL.Image.fromarray(array)"
            )
        x, damaged = self.picture_inputs(pictures)
        for place, error in damaged.items():
            which = f"picture {place + 1}: " if len(pictures) > 1 else ""
            raise PictureDamaged(f"{which}{error}")
        return x

    def picture_inputs(self, files: Sequence[Any]) -> tuple[Tensor, dict[int, PictureDamaged]]:
        """Return the inputs of the readable pictures, and the others' errors by index."""
        damaged = {}
        image_settings = self.facts.get("images", {})
        pictures = each_seen(
            files,
            threads=torch.get_num_threads(),
            white=image_settings.get("white", 0.0),
            window=image_settings.get("window", ()),
            side=least_side(self.preparation, self.encoder.side),
        )

        def readable() -> Iterator[Any]:
            for place, picture in enumerate(pictures):
                if isinstance(picture, PictureDamaged):
                    damaged[place] = picture
                else:
                    yield picture

        return self.encoded(readable()), damaged  # reading the pictures fills `damaged`

    def _is_table(self, records: Any) -> bool:
        # A named tuple has `_fields`. It is one row, not a list of records.
        is_list = isinstance(records, list | tuple) and not hasattr(records, "_fields")
        return is_list or (is_frame(records) and bool(self.facts.get("columns")))

    def _rows(self, columns: rules.Columns, records: Any) -> list[Mapping[str, Any]]:
        input_columns = rules.read_columns(columns)
        rows = list[Mapping[str, Any]]()
        is_list = self._is_table(records) and not is_frame(records)
        for record in records if is_list else [records]:
            is_text = isinstance(record, str | Path) and len(input_columns) == 1
            rows += [{input_columns[0]: record}] if is_text else super()._rows(columns, record)
        return rows

    def _encoded_texts(
        self, columns: rules.Columns, rows: Sequence[Mapping[str, Any]]
    ) -> tuple[rules.Columns, rules.Features]:
        # The distinct cells that the base reads. For a base of pictures, these texts are paths.
        texts = [*dict.fromkeys(text for row in rows for text in rules.texts_in(columns, row))]
        if self.base.kind == PICTURES:
            x, damaged = self.picture_inputs(texts)
            for place, error in damaged.items():
                raise PictureDamaged(f"{texts[place]!r:.200} is no path of a picture: {error}")
        else:
            x = self.encoded(texts)
            # Models with older versions of the input preparation cut texts without a warning.
            if self.preparation >= WHOLE and (cut := self.cut(texts)).texts:
                warnings.warn(str(cut), stacklevel=5)
        features = dict(zip(texts, x, strict=True))
        return rules.with_features(columns, self.text_width), lambda text: features[text].tolist()

    def _outputs(self, x: Tensor) -> Tensor:
        if self._is_frozen:
            return super()._outputs(x)
        return torch.cat([self.network()(batch) for batch in torch.split(x, AT_ONCE)])

    def _built_in_inputs(self) -> tuple[tuple[int, ...], rules.Columns | None]:
        if not (columns := self.facts.get("columns")):
            return (self.base.width,), None
        feature_columns = rules.with_features(columns, self.base.width)
        return (rules.width(feature_columns),), feature_columns

    def _state(self, module: nn.Module) -> dict[str, Tensor]:
        if self.facts.get("model", {}).get("trained") != "adapters":
            return self.tensors
        return with_adapters(module, self.encoder.body, self.tensors)

    def _maker(self, factory: Callable[..., nn.Module] | None) -> Callable[..., nn.Module]:
        make = super()._maker(factory)
        if not self._is_frozen:
            return tuned.maker(make, self.encoder, self.facts.get("columns"))
        # A job's own function may ask for the encoder, with a parameter `base`.
        return functools.partial(make, base=self.encoder) if tuned.takes_base(make) else make
