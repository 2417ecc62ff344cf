"""The pretrained base that `gossipd init` drafts.

Rules kept here:
- a base that the owner names is used, or there is no draft;
- a default that cannot be had is no error: the owner reads why and what to type, and the job is
  drafted without it;
- the hub is not asked if the base could not run here.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.bases import libraries, pinning
from gossipd.bases.pin import PICTURES, TEXTS, Base, BaseError
from gossipd.bases.storage import Say
from learner.drafts.languages import is_english, is_prose
from learner.errors import LearnerError
from learner.schema import toml_value

if TYPE_CHECKING:
    from learner.data.tables.files.cells import Cells

DEFAULT, NO_BASE = "", "none"  # for --base
SAMPLED = 1000  # different texts of a column, which tell its language


@dataclass(frozen=True, slots=True)
class Default:
    """A base, what it is good for, and the best one for other needs."""

    name: str
    suits: str
    other: str


# All are under the Apache License 2.0. docs/measurements.md compares them.
FAST = "timm/resnet18.a1_in1k"
ENGLISH = "sentence-transformers/all-MiniLM-L6-v2"
MULTILINGUAL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
FOR_PICTURES = Default("facebook/dinov2-small", "pictures", f"faster, less accurate: --base {FAST}")
FOR_ENGLISH = Default(ENGLISH, "English texts", f"for other languages: --base {MULTILINGUAL}")
FOR_LANGUAGES = Default(
    MULTILINGUAL, "texts in 50 languages", f"smaller, and better for English: --base {ENGLISH}"
)
LIBRARY = "transformers"  # of the three defaults
WITHOUT = {
    PICTURES: "a small network that learns from your pictures alone",
    TEXTS: "hashed words",
}


def default_for_texts(columns: Mapping[str, Cells]) -> Default | None:
    """The base for these columns of text; None if they have only codes."""
    samples = [[*one.counts][:: len(one.counts) // SAMPLED + 1] for one in columns.values()]
    if not (prose := [texts for texts in samples if is_prose(texts)]):
        return None
    return FOR_ENGLISH if all(map(is_english, prose)) else FOR_LANGUAGES


def chosen(wish: str, kind: str, default: Default | None, say: Say) -> Base | None:
    """The pinned base for records of this `kind`; `wish` is that of --base. Raises LearnerError."""
    if wish == NO_BASE:
        return None
    if wish != DEFAULT:
        return _named(wish, kind, say)
    if default is None:
        return None
    try:
        if not libraries.is_installed(LIBRARY):
            raise BaseError(f"a pretrained base needs more packages: {libraries.INSTALL}")
        base = pinning.pin(default.name, say=say)
    except (BaseError, OSError) as error:
        say(f"warning: {error}")
        say(
            f"warning: drafted without a base, with {WITHOUT[kind]}; that is usually far less"
            " accurate. To have one, do as said above and draft again (--base takes a folder)"
        )
        return None
    say(f"the base is {base}, for {default.suits}; {default.other}")
    return base


def _named(wish: str, kind: str, say: Say) -> Base:
    try:
        base = pinning.pin(wish, say=say)
    except (BaseError, OSError) as error:
        raise LearnerError("model", str(error)) from error
    if base.kind != kind:
        raise LearnerError(
            "model", f"{base.name} reads {base.kind}, but the data have {kind}; leave out --base"
        )
    say(f"the base is {base}")
    if base.gated:
        say(f"no peer passes a gated base on. Tell each owner: {base.way_through_gate}")
    return base


def as_toml(base: Base, wish: str) -> tuple[str, str]:
    """The lines of [model] that name a base, and the sections of its pin."""
    pin = base.as_table()
    files = pin.pop("files")
    named = (
        f"base = {toml_value(wish or base.name)}  # pretrained; pinned at the end of this file\n"
        'trained = "head"  # the base stays frozen; "adapters" and "all" fine-tune it\n'
        '# "all" sends the whole base: wire = "int8" in [gossip] saves three quarters of that\n'
    )
    if base.gated:
        named = f'{named.splitlines()[0]}\ntrained = "head"  # frozen; "adapters" fine-tunes it\n'
    lines = [
        "\n# The files of the base. For another base, delete these two sections.",
        "[model.pinned]",
        *(f"{key} = {toml_value(value)}" for key, value in pin.items()),
        "[model.pinned.files]",
        *(f"{toml_value(name)} = {toml_value(file)}" for name, file in files.items()),
    ]
    return named, "\n".join(lines) + "\n"
