"""Defines the pin of a base (`Base`), by which all peers load the same weights.

A job stores the pin in `model.pinned`, and an exported model in its metadata. So a pin comes from
other peers and from model files, and reading it checks everything:
- file names are from a fixed list: weights as safetensors, JSON and vocabularies, never code or
  pickles, and never a path that leaves the base's folder;
- a name on the Hugging Face Hub (the *hub*) is `owner/model`, never an address;
- all texts are short and printable, because users see them.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

PICTURES = "pictures"
TEXTS = "texts"
LIBRARIES = ("timm", "transformers")
# The only file names that a pin may list. The lines of the pattern allow, in this order: the
# weights (whole or in shards), JSON settings (two lines), vocabularies, and the pooling and dense
# layers of sentence-transformers.
FILE_NAME = re.compile(
    r"model(-\d{5}-of-\d{5})?\.safetensors|model\.safetensors\.index\.json"
    r"|(config|preprocessor_config|tokenizer|tokenizer_config|special_tokens_map|added_tokens|vocab"
    r"|processor_config|modules|sentence_bert_config|config_sentence_transformers)\.json"
    r"|(vocab|merges)\.txt|(spiece|spm|sentencepiece\.bpe|tokenizer)\.model"
    r"|\d_(Pooling|Dense)/config\.json|\d_Dense/model\.safetensors",
    re.ASCII,
)
# A model's name on the hub: `model` or `owner/model`.
HUB_NAME = re.compile(r"(\w[\w.-]{0,95}/)?\w[\w.-]{0,95}", re.ASCII)
# In Hugging Face's cache, the folder of one revision of a model.
SNAPSHOT = re.compile(r".*/models--([^/]+)/snapshots/([0-9a-f]{40})")
MAX_FILES = 48  # so that a pin fits into the job's message
MAX_WEIGHT_BYTES = 1 << 36  # of one file with weights
MAX_OTHER_BYTES = 1 << 27  # of any other file; tokenizers have up to 35 MB
MAX_WIDTH = 1 << 16  # the most features that a base may compute for one input
MAX_TEXT = 200  # the most characters in a text field of a pin
PROCESSOR = "processor_config.json"  # transformers 5 saves the image processor of CLIP in it
# Exports of 0.3.0 to 0.8.0 may have this key in their pin. It has no meaning.
NEEDS_UPGRADE = "this model needs gossipd 0.3.0 or later: upgrade gossipd"


class BaseError(ValueError):
    """A base cannot be pinned, found or used. The message tells the user what to do."""


@dataclass(frozen=True, slots=True)
class File:
    """One file of a base; `name` is relative to its folder, `size` in bytes."""

    name: str
    size: int
    sha256: str


@dataclass(frozen=True, slots=True)
class Base:
    """The pin of a base.

    - `name`: the name on the hub, or the name of a folder if `revision` is '';
    - `kind`: PICTURES or TEXTS;
    - `library`: "timm" or "transformers";
    - `width`: the number of features that the base computes for a record;
    - `licence`: the licence's name, or '' if it is unknown;
    - `revision`: the commit on the hub, or '' for a base from a folder of the job's leader;
    - `prefix`: a text that is put before each input text;
    - `gated`: true if each user must accept the model's terms. Peers never send such a base to each
      other.
    """

    name: str
    kind: str
    library: str
    files: tuple[File, ...]
    width: int
    licence: str = ""
    revision: str = ""
    prefix: str = ""
    gated: bool = False

    @property
    def digest(self) -> str:
        """A SHA-256 of everything that determines the features: the files and the prefix. It does
        not depend on where the files came from.
        """
        decisive = [self.prefix, [[file.name, file.size, file.sha256] for file in self.files]]
        return hashlib.sha256(json.dumps(decisive).encode()).hexdigest()

    @property
    def size(self) -> int:
        """The bytes of all files."""
        return sum(file.size for file in self.files)

    @property
    def origin(self) -> str:
        """A description for people of where the base comes from, according to the job's leader."""
        if not self.revision:
            return "a folder of the job's author"
        return f"huggingface.co/{self.name}, revision {self.revision[:12]}"

    @property
    def way_through_gate(self) -> str:
        """The instruction for a user who needs access to a gated base."""
        if not self.revision:
            return "get your own copy from its publisher"
        return f"accept its terms at huggingface.co/{self.name}, and run `hf auth login`"

    def __str__(self) -> str:
        licence = f"licence {self.licence}" if self.licence else "no licence named"
        gated = ", gated" if self.gated else ""
        return f"{self.name} ({megabytes(self.size)}, {licence}{gated})"

    def as_table(self) -> dict[str, Any]:
        """Return the pin as the TOML table that a job and a model file store."""
        optional = {"licence": self.licence, "revision": self.revision, "prefix": self.prefix}
        return {
            "name": self.name,
            "kind": self.kind,
            "library": self.library,
            "width": self.width,
            **{key: value for key, value in optional.items() if value},
            **({"gated": True} if self.gated else {}),
            "files": {file.name: {"size": file.size, "sha256": file.sha256} for file in self.files},
        }

    @classmethod
    def read(cls, table: object) -> Base:
        """Read and check a pin from an untrusted source. Raises BaseError."""
        text_keys = ("name", "kind", "library", "licence", "revision", "prefix")
        if not isinstance(table, dict):
            raise BaseError("the pin must be a table")
        if unknown := table.keys() - {*text_keys, "width", "files", "gated", NEEDS_UPGRADE}:
            raise BaseError(f"the pin has the unknown key {min(unknown)!r:.80}")
        fields = {key: table.get(key, "") for key in text_keys}
        for key, text in fields.items():
            if not isinstance(text, str) or len(text) > MAX_TEXT or not text.isprintable():
                raise BaseError(f"the pin's {key} must be at most {MAX_TEXT} printable characters")
        if fields["kind"] not in (PICTURES, TEXTS) or fields["library"] not in LIBRARIES:
            raise BaseError("the pin must be of pictures or texts, and of timm or transformers")
        if fields["revision"] and not re.fullmatch("[0-9a-f]{40}", fields["revision"]):
            raise BaseError("the pin's revision must be 40 hex digits")
        # Without a revision, the name is that of a single folder, so not ".." and not a path.
        is_plain = fields["name"].strip(". ") and not re.search(r"[/\\]", fields["name"])
        if not (is_hub_name(fields["name"]) if fields["revision"] else is_plain):
            raise BaseError(f"the pin's name {fields['name']!r} is not that of a model")
        width = table.get("width")
        # `type(…) is int` also refuses True and False.
        if type(width) is not int or not 0 < width <= MAX_WIDTH:
            raise BaseError(f"the pin's width must be a whole number from 1 to {MAX_WIDTH}")
        if not isinstance(gated := table.get("gated", False), bool):
            raise BaseError("the pin's gated must be true or false")
        return cls(**fields, width=width, files=_files(table.get("files")), gated=gated)


def _files(table: object) -> tuple[File, ...]:
    """Read and check a pin's files, given as {name: {"size": …, "sha256": …}}. Returns them sorted
    by name. Raises BaseError.
    """
    if not isinstance(table, dict) or len(table) > MAX_FILES:
        raise BaseError(f"the pin must list its files, at most {MAX_FILES}")
    files = []
    for name, entry in sorted(table.items()):
        if not FILE_NAME.fullmatch(name):
            raise BaseError(
                f"the pin has the file {name!r:.80}; a base has only safetensors, their settings"
                " and vocabularies"
            )
        max_bytes = MAX_WEIGHT_BYTES if name.endswith(".safetensors") else MAX_OTHER_BYTES
        match entry:
            case {"size": size, "sha256": str(sha256), **rest} if (
                not rest
                and type(size) is int
                and 0 <= size <= max_bytes
                and re.fullmatch("[0-9a-f]{64}", sha256)
            ):
                files.append(File(name, size, sha256))
            case _:
                raise BaseError(
                    f"the pin's {name} needs a sha256, and a size of at most {max_bytes:,}"
                )
    if "config.json" not in table or not any(name.endswith(".safetensors") for name in table):
        raise BaseError("the pin lacks config.json or the weights")
    return tuple(files)


def is_hub_name(text: str) -> bool:
    """Whether a model on the hub can have this name. The hub forbids ".." and "--"."""
    return HUB_NAME.fullmatch(text) is not None and ".." not in text and "--" not in text


def is_folder(written: str) -> bool:
    """Check whether a value of the setting `model.base` is a path, and not a name on the hub."""
    has_prefix = written.replace(os.sep, "/").startswith(("/", "./", "../", "~"))
    return has_prefix or PurePath(written).is_absolute()


def name_of(written: str) -> str:
    """Return the pin's name for a value of the job's setting `model.base`. For a folder, that is
    the last component of the path, or the hub's name if the folder is in Hugging Face's cache.
    """
    if not is_folder(written):
        return written
    path = PurePath(written)
    # The cache keeps the model `owner/model` in a folder named `models--owner--model`.
    if snapshot := SNAPSHOT.fullmatch(path.as_posix()):
        hub_name = snapshot[1].replace("--", "/")
        if is_hub_name(hub_name):
            return hub_name
    return path.name


def megabytes(size: int) -> str:
    """Format a number of bytes in MB, for people."""
    return f"{size / 1e6:,.0f} MB" if size >= 10_000_000 else f"{size / 1e6:.2g} MB"
