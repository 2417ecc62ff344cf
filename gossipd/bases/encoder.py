"""Converts pictures or texts to a base's features, both in training and for exported models."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.bases import picture_bodies, text_bodies
from gossipd.bases.bodies import LENGTH, Body, quietly
from gossipd.bases.contents import contents_of
from gossipd.bases.pin import PICTURES, BaseError
from gossipd.bases.storage import pin_in
from gossipd.inputs.preparation import TEXT_TOKENS, WHOLE
from gossipd.printable import printable

# On a CPU, larger batches are not faster, and need more memory.
PICTURES_AT_ONCE = 8
TOKENS_AT_ONCE = 2048
TEXTS_SORTED_AT_ONCE = 1024  # by length, in `_token_features`


@dataclass(frozen=True, slots=True)
class Cut:
    """How much of some texts the base does not read.

    - `limit`: the number of tokens that the base reads of a text;
    - `texts`: the number of texts that are longer;
    - `share`: the fraction of these texts' tokens that is cut off.
    """

    limit: int
    texts: int
    share: float

    def __str__(self) -> str:
        return (
            f"{self.texts:,} text{'s are' if self.texts > 1 else ' is'} cut after {self.limit:,}"
            f" tokens, and the last {max(1, round(100 * self.share))} % are not read; put what"
            " matters first"
        )


class Encoder:
    """A loaded base, in float32 and in evaluation mode. Its records are strings, or Pillow images
    from `gossipd.inputs.pictures.seen`.

    Attributes:
    - `kind`: PICTURES or TEXTS;
    - `width`: the number of features;
    - `is_whole`: if false, pictures are cropped and texts are cut as the base's library does. If
      true, the whole picture is resized, and up to TEXT_TOKENS of a text are read in *windows*,
      parts that are short enough for the base. It is true from version 4 (WHOLE) of the preparation
      on; see `prepared_by`.
    """

    def __init__(
        self,
        folder: Path,
        kind: str,
        body: Body,
        prepare: picture_bodies.Views | text_bodies.Tokenizer,
    ) -> None:
        from PIL import Image

        self.folder = folder
        self.kind = kind
        self.body = body.eval()
        self._prepare = prepare
        self.is_whole = False
        # Run one example, to check the weights and to learn the sizes of the input and the output.
        example = Image.new("RGB", (64, 48), "grey") if kind == PICTURES else "an example"
        with torch.no_grad():
            features = self.body(prepared := self.prepare([example]))
        if features.ndim != 2 or not features.isfinite().all():
            raise BaseError("it gives no finite features; its weights may be damaged")
        self.width = int(features.shape[1])
        self.side = max(prepared.shape[2:], default=0)  # the pixels of a picture's longer side

    @classmethod
    def of(cls, folder: Path, *, prefix: str | None = None) -> Encoder:
        """Load the base in a folder. Raises BaseError.

        `prefix` is put before each text; the default comes from the pin in the folder. This reads
        no other files, runs no code from the base, and does not change the state of torch's random
        generator.
        """
        contents = contents_of(folder)
        if prefix is None:
            prefix = pinned.prefix if (pinned := pin_in(folder)) else ""
        try:
            with torch.random.fork_rng(devices=[]), quietly(contents.library):
                if contents.library == "timm":
                    return cls(
                        folder, contents.kind, *picture_bodies.of_timm(folder, contents.weights)
                    )
                if contents.kind == PICTURES:
                    return cls(folder, contents.kind, *picture_bodies.of_transformers(folder))
                return cls(folder, contents.kind, *text_bodies.of_transformers(folder, prefix))
        except (BaseError, MemoryError):
            raise
        except Exception as error:  # the libraries raise all kinds for files that do not fit
            reason = printable(" ".join(str(error).split())[:300])
            raise BaseError(
                f"{contents.library} cannot run it ({type(error).__name__}: {reason});"
                f" a newer model may need pip install -U {contents.library}"
            ) from error

    def prepared_by(self, preparation: int) -> Encoder:
        """Return a copy for this version of the preparation. It shares the body."""
        other = copy.copy(self)
        other.is_whole = preparation >= WHOLE
        return other

    def cut(self, texts: Iterable[str], *, length: int | None = None) -> Cut:
        """Measure how much of these texts `features` cuts off. If `length` is given, measure what
        `prepare` cuts off with that `length` instead.
        """
        if self.is_whole and not length:
            limit = TEXT_TOKENS  # several windows together read more than the base's own limit
        else:
            limit = min(length or TEXT_TOKENS, self._tokenizer.limit)
        lengths = [*map(self._tokenizer.length, texts)]
        excess_tokens = [count - limit for count in lengths if count > limit]
        tokens_of_cut_texts = sum(excess_tokens) + limit * len(excess_tokens)
        return Cut(limit, len(excess_tokens), sum(excess_tokens) / max(1, tokens_of_cut_texts))

    def prepare(self, records: Sequence[Any], *, length: int | None = None) -> Tensor:
        """Convert at least one record to the input of `body`.

        Pictures become float32 [n, channels, height, width]. Texts become token ids, int64
        [n, length], padded with -1. They are cut to `length` tokens and to the base's limit. By
        default, the longest text gives the length."""
        if self.kind == PICTURES:
            return torch.stack([self._picture(picture) for picture in records])
        return self._tokenizer(records, length)

    def features(self, records: Iterable[Any]) -> Tensor:
        """Return the features, float32 [n, width] on the CPU. Each row has the Euclidean norm
        `bodies.LENGTH`.

        It takes the records in small batches, so a generator of pictures needs little memory."""
        parts = [torch.empty(0, self.width)]
        if self.kind == PICTURES:
            prepared = map(self._picture, records)
            while batch := [*itertools.islice(prepared, PICTURES_AT_ONCE)]:
                parts.append(self._run(torch.stack(batch)))
        else:
            texts = iter(records)
            while chunk := [*itertools.islice(texts, TEXTS_SORTED_AT_ONCE)]:
                if self.is_whole:
                    parts.append(self._window_features(chunk))
                else:
                    parts.append(self._token_features(self.prepare(chunk)))
        return torch.cat(parts)

    @property
    def _tokenizer(self) -> text_bodies.Tokenizer:
        assert isinstance(self._prepare, text_bodies.Tokenizer)
        return self._prepare

    def _picture(self, picture: Any) -> Tensor:
        assert isinstance(self._prepare, picture_bodies.Views)
        # `published` prepares a picture as the base's authors do, usually by cropping the middle.
        return (self._prepare.whole if self.is_whole else self._prepare.published)(picture)

    def _window_features(self, texts: Sequence[str]) -> Tensor:
        """Return for each text the mean of its windows' features, scaled to the norm LENGTH."""
        windows = self._tokenizer.windows(texts)
        features = self._token_features(text_bodies.padded([*itertools.chain(*windows)]))
        means = [of_text.mean(0) for of_text in torch.split(features, [*map(len, windows)])]
        return LENGTH * torch.nn.functional.normalize(torch.stack(means), dim=1)

    def _token_features(self, tokens: Tensor) -> Tensor:
        """Compute the features of tokenized texts. Texts of similar length share a batch, which
        then has little padding."""
        lengths, order = (tokens != text_bodies.PADDING).sum(1).sort(descending=True, stable=True)
        features = torch.empty(len(tokens), self.width)
        done = 0
        while done < len(tokens):
            longest = max(1, int(lengths[done]))
            rows = order[done : done + max(1, TOKENS_AT_ONCE // longest)]
            features[rows] = self._run(tokens[rows, :longest])
            done += len(rows)
        return features

    def _run(self, prepared: Tensor) -> Tensor:
        with torch.no_grad():
            features: Tensor = self.body(prepared.to(next(self.body.parameters()).device))
        return features.cpu()
