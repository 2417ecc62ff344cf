"""Choose and pin the base of a drafted job, for pictures or texts.

Rules kept here:
- a base that the owner names is used, or there is no draft;
- a default base that is not available is no error: the owner reads why, and the job is drafted
  without it;
- the Hugging Face Hub is not asked if the base could not run here.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gossipd.bases import libraries, pinning
from gossipd.bases.pin import PICTURES, TEXTS, Base, BaseError
from gossipd.messages import Message, Remedy
from gossipd_study.drafts.languages import is_english, is_prose
from gossipd_study.drafts.options import DEFAULT_BASE, NO_BASE, Notify
from learner.data.messages import terminal_only
from learner.data.tables.files.cells import Cells
from learner.errors import LearnerError
from learner.schema import toml_value

SAMPLED_TEXTS = 1000  # different texts of a column, which tell its language


@dataclass(frozen=True, slots=True)
class DefaultBase:
    """A base's name on the hub, what it is good for, and advice for other needs."""

    name: str
    good_for: str
    alternative: str


# All are under the Apache License 2.0. docs/measurements/built-in-jobs.md compares them.
FAST = "timm/resnet18.a1_in1k"
ENGLISH = "sentence-transformers/all-MiniLM-L6-v2"
MULTILINGUAL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
FOR_PICTURES = DefaultBase(
    "facebook/dinov2-small", "pictures", f"faster, less accurate: --base {FAST}"
)
FOR_ENGLISH = DefaultBase(ENGLISH, "English texts", f"for other languages: --base {MULTILINGUAL}")
FOR_LANGUAGES = DefaultBase(
    MULTILINGUAL, "texts in 50 languages", f"smaller, and better for English: --base {ENGLISH}"
)
LIBRARY = "transformers"  # the three defaults need it
INSTEAD_OF_BASE = {
    PICTURES: "a small network that learns from your pictures alone",
    TEXTS: "hashed words",
}


def default_for_texts(columns: Mapping[str, Cells]) -> DefaultBase | None:
    """Choose a base by the language of these columns. Returns None if they have only codes."""
    prose_samples = []
    for cells in columns.values():
        # The keys of `counts` are the column's different texts.
        stride = len(cells.counts) // SAMPLED_TEXTS + 1
        texts = list(cells.counts)[::stride]
        if is_prose(texts):
            prose_samples.append(texts)
    if not prose_samples:
        return None
    return FOR_ENGLISH if all(map(is_english, prose_samples)) else FOR_LANGUAGES


def choose_base(
    requested: str, kind: str, default: DefaultBase | None, notify: Notify
) -> Base | None:
    """Pin the base that --base has `requested`, or else the default.

    `kind` is PICTURES or TEXTS. Returns None for a job without a base. Raises LearnerError."""
    if requested == NO_BASE:
        return None
    if requested != DEFAULT_BASE:
        return pin_named_base(requested, kind, notify)
    if default is None:
        return None
    try:
        if not libraries.is_installed(LIBRARY):
            raise BaseError(f"a pretrained base needs more packages: {libraries.how_to_install()}")
        base = _pin(default.name, notify)
    except (BaseError, OSError) as error:
        notify(_not_available(error).prefixed("warning: "))
        notify(
            Message(
                f"warning: drafted without a base, with {INSTEAD_OF_BASE[kind]}; that is usually"
                " far less accurate.",
                terminal_only(
                    "To have one, do as said above and draft again (--base takes a folder)"
                ),
            )
        )
        return None
    notify(
        Message(f"the base is {base}, for {default.good_for}", terminal_only(default.alternative))
    )
    return base


def pin_named_base(name: str, kind: str, notify: Notify) -> Base:
    """Pin a base. Raises LearnerError if it is not available, or reads another `kind` of data."""
    try:
        base = _pin(name, notify)
    except (BaseError, OSError) as error:
        raise LearnerError("model", _not_available(error)) from error
    if base.kind != kind:
        finding = f"{base.name} reads {base.kind}, but the data have {kind}"
        raise LearnerError("model", Message(finding, terminal_only("leave out --base")))
    notify(Message(f"the base is {base}"))
    if base.gated:  # it has terms that each owner must accept
        notify(Message(f"no peer passes a gated base on. Tell each owner: {base.way_through_gate}"))
    return base


def _pin(name: str, notify: Notify) -> Base:
    return pinning.pin(name, say=lambda line: notify(Message(line)))


def _not_available(error: Exception) -> Message:
    """Explain the failure to get a base.

    The error's own text names shell commands, so the page gets another wording."""
    if libraries.is_installed(LIBRARY):
        advice = (
            "ask your IT department whether this machine reaches huggingface.co, and has disk space"
        )
    else:
        advice = "ask your IT department to install gossipd's packages for pretrained models"
    return Message(
        str(error),
        Remedy("", page=advice),
        page="the pretrained model is not available on this machine",
    )


def base_lines(base: Base, requested: str) -> str:
    """Write the lines of [model] that name a base. `requested` is --base; '' for the default."""
    lines = (
        f"base = {toml_value(requested or base.name)}  # pretrained; pinned at the end of this"
        " file\n"
    )
    if base.gated:
        return lines + 'trained = "head"  # frozen; "adapters" fine-tunes it\n'
    return lines + (
        'trained = "head"  # the base stays frozen; "adapters" and "all" fine-tune it\n'
        '# "all" sends the whole base: wire = "int8" in [gossip] saves three quarters of that\n'
    )


def pin_sections(base: Base) -> str:
    """Write the sections that fix the exact files of a base."""
    pin = base.as_table()
    files = pin.pop("files")
    lines = [
        "\n# The files of the base. For another base, delete these two sections.",
        "[model.pinned]",
    ]
    for key, value in pin.items():
        lines.append(f"{key} = {toml_value(value)}")
    lines.append("[model.pinned.files]")
    for name, file in files.items():
        lines.append(f"{toml_value(name)} = {toml_value(file)}")
    return "\n".join(lines) + "\n"
