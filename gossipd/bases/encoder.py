"""Run a base: pictures or texts in, features out. The same in training and for exported models."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.bases import picture_bodies, text_bodies
from gossipd.bases.bodies import Body, quietly
from gossipd.bases.contents import contents_of
from gossipd.bases.pin import PICTURES, BaseError
from gossipd.bases.storage import pin_in
from gossipd.printable import printable

# On a CPU, larger batches are not faster, and need more memory.
PICTURES_AT_ONCE, TOKENS_AT_ONCE = 8, 2048
TEXTS_SORTED_AT_ONCE = 1024


class Encoder:
    """A base with its weights, as float32 and in evaluation mode. Its records are Pillow images as
    `gossipd.inputs.pictures.seen` gives them, or strings. `folder` has its files."""

    def __init__(
        self, folder: Path, kind: str, body: Body, prepare: Callable[[Any], Tensor]
    ) -> None:
        from PIL import Image

        self.folder, self.kind, self.body, self._prepare = folder, kind, body.eval(), prepare
        example = Image.new("RGB", (64, 48), "grey") if kind == PICTURES else "an example"
        with torch.no_grad():
            features = self.body(self.prepare([example]))
        if features.ndim != 2 or not features.isfinite().all():
            raise BaseError("it gives no finite features; its weights may be damaged")
        self.width = int(features.shape[1])

    @classmethod
    def of(cls, folder: Path, *, prefix: str | None = None) -> Encoder:
        """The base in a folder, usually in `bases/`, whose pin has the `prefix` of texts. It reads
        no other files, runs no code of the base, and leaves torch's random numbers as they are.
        Raises BaseError."""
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

    def prepare(self, records: Sequence[Any], *, length: int | None = None) -> Tensor:
        """What `body` takes for at least one record. Pictures: float32 [n, channels, height,
        width]. Texts: the tokens' numbers, int64 [n, length], filled with PADDING (-1); texts are
        cut to `length` tokens and to the base's limit; by default, the longest gives the length."""
        if self.kind == PICTURES:
            return torch.stack([self._prepare(picture) for picture in records])
        assert isinstance(self._prepare, text_bodies.Tokenizer)
        return self._prepare(records, length)

    def features(self, records: Iterable[Any]) -> Tensor:
        """float32 [n, width] on the CPU, each row of the length `bodies.LENGTH`. It takes the
        records in small batches, so a generator of pictures needs little memory."""
        parts = [torch.empty(0, self.width)]
        if self.kind == PICTURES:
            prepared = map(self._prepare, records)
            while batch := [*itertools.islice(prepared, PICTURES_AT_ONCE)]:
                parts.append(self._run(torch.stack(batch)))
        else:
            texts = iter(records)
            while some := [*itertools.islice(texts, TEXTS_SORTED_AT_ONCE)]:
                parts.append(self._of_texts(self.prepare(some)))
        return torch.cat(parts)

    def _of_texts(self, tokens: Tensor) -> Tensor:
        """Texts of similar length share a batch, which then has little padding."""
        lengths, order = (tokens != text_bodies.PADDING).sum(1).sort(descending=True, stable=True)
        features, done = torch.empty(len(tokens), self.width), 0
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
