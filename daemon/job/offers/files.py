"""Checks the files of an offered script, at the leader and again at each owner. Nothing runs here.

Rules kept here:
- the code must be what its reader sees. So it has no hidden characters, and no declaration of an
  encoding, under which Python would read a comment as code;
- a file's name can only lead into the script's folder, and no two names can mean one file;
- a value that is or might be a credential leaves the leader only under a name that its owner has
  allowed, as in a config (`daemon.job.posting.secret_keys`).
"""

from __future__ import annotations

import contextlib
import io
import re
import sys
import tokenize
from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from gossipd.script.runs.code import PACKAGE, ScriptCode, imported_modules
from gossipd.script.runs.credentials import SECRET_TEXT, may_be_credential
from learner.job.brought_code import MAX_CODE, hidden_character

MAX_FILES = 50
FILE_NAME = re.compile(r"(\w{1,64}/){0,4}\w[\w-]{0,63}\.py", re.ASCII)
DEVICE_NAME = re.compile(r"(^|/)(con|prn|aux|nul|com\d|lpt\d)(/|\.py$)", re.IGNORECASE)  # Windows
ENCODING = re.compile(r"[ \t]*#.*?coding[:=][ \t]*([-\w.]+)")  # PEP 263, in the first two lines
# Letters and marks that Python calls printable, and even takes in names, but that no font draws
# (Unicode's Default_Ignorable_Code_Point). U+FE0F only makes an emoji after a symbol, or before the
# frame of a keycap (U+20E3), which no name may have. `model.code` may have them all, because stored
# jobs must still open.
NOT_DRAWN = re.compile(
    r"[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\ufe00-\ufe0e\uffa0\U000e0100-\U000e01ef]"
    r"|(?<![\u00a9\u00ae\u203c-\u2bff\u3030\u303d\u3297\u3299\U0001f170-\U0001faff])"
    r"\ufe0f(?!\u20e3)"
)
# A name and its text, as in `name = "…"`, `name: str = "…"`, `"name": "…"` and `x["NAME"] = "…"`.
# Comments count too. The other forms are the defaults of a flag and of an environment variable.
TEXT = r"""\s*[rb]?(["'])(?P<text>[^"'\n]*)\2"""
NAMED_TEXTS = (
    re.compile(r"""\b(\w+)(?:["']?\]?\s*=|:\s*str\s*=|["']\s*:)""" + TEXT),
    re.compile(r"""["']--([\w-]+)["'][^()]{0,200}?default\s*=""" + TEXT),
    re.compile(r"""(?:getenv|environ\.get)\(\s*["'](\w+)["']\s*,""" + TEXT),
)
TOO_LARGE = (
    f"has more than {MAX_FILES} files or {MAX_CODE:,} characters, and its owners have to read it;"
    " let them install its larger modules as a package, and move these out of the script's folder"
)


class BadOffer(ValueError):
    """Files cannot be offered. The message says why, and follows the words "the script"."""


class Offer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`files` has each file's text by its path, and `main` is the path of the one that runs."""

    main: str
    files: dict[str, str]

    def packages(self) -> list[str]:
        """List the packages that the files import, except Python's own and gossipd."""
        own = {name.partition("/")[0].removesuffix(".py") for name in self.files}
        imported = {
            module[0]
            for name, text in self.files.items()
            for module in imported_modules(name, text.encode())
        }
        return sorted(imported - own - sys.stdlib_module_names - {PACKAGE})


def offer_of(code: ScriptCode, *, allowed_names: Collection[str]) -> Offer:
    """Make an offer of the leader's code. Raises BadOffer."""
    files = {}
    for name, data in code.files.items():
        try:
            files[name] = data.decode("utf-8-sig").replace("\r\n", "\n")
        except UnicodeDecodeError:
            raise BadOffer(f"has a file that is no UTF-8 text, {name}; save it so") from None
    offer = checked_offer({"main": code.main, "files": files})
    for name, text in files.items():
        if finding := next(_credentials(text, allowed_names), ""):
            raise BadOffer(f"would go to every member, and in {name}, {finding}")
    return offer


def checked_offer(table: Any) -> Offer:
    """Read an offer from its JSON value, which any member may have written. Raises BadOffer."""
    try:
        offer = msgspec.convert(table, Offer)
    except msgspec.ValidationError:
        raise BadOffer("is no list of files that this gossipd can read") from None
    if len(offer.files) > MAX_FILES or sum(map(len, offer.files.values())) > MAX_CODE:
        raise BadOffer(TOO_LARGE)
    if offer.main not in offer.files:
        raise BadOffer("lacks the file that is to run")
    for name, text in offer.files.items():
        if not FILE_NAME.fullmatch(name) or DEVICE_NAME.search(name):
            raise BadOffer(f"has the file {name[:80]!a}; rename it, with letters and digits only")
        if reason := _why_misleading(text):
            raise BadOffer(f"has a text that its readers could misread: in {name}, {reason}")
    if len({name.lower() for name in offer.files}) < len(offer.files):
        raise BadOffer("has files whose names differ only in their case; rename one")
    return offer


def _why_misleading(text: str) -> str:
    hidden = hidden_character(text)
    if hidden is None and (match := NOT_DRAWN.search(text)):
        hidden = text.count("\n", 0, match.start()) + 1, match[0]
    if hidden:
        number, character = hidden
        return f"line {number} has an invisible character; write it as {character!a}"
    for line in text.split("\n")[:2]:
        if (declared := ENCODING.match(line)) and declared[1].lower() not in ("utf-8", "utf8"):
            return "a comment declares another encoding than UTF-8; delete it"
    return ""


def _credentials(text: str, allowed_names: Collection[str]) -> Iterator[str]:
    """Say where a file has what is or might be a credential, without quoting it."""
    remedy = "read it from an environment variable"
    for pattern in NAMED_TEXTS:
        for match in pattern.finditer(text):
            name = match[1].replace("-", "_")
            if name not in allowed_names and may_be_credential(name, match["text"]):
                number = text.count("\n", 0, match.start()) + 1
                yield (
                    f"line {number}, the value of {name} is or might be a credential; {remedy}. If"
                    f" all members may have it, add {name} to share.keys in gossipd.toml"
                )
    for token in _tokens(text):
        is_text = token.type not in (tokenize.NAME, tokenize.OP)
        is_allowed = any(re.search(rf"\b{re.escape(name)}\b", token.line) for name in allowed_names)
        if is_text and SECRET_TEXT.search(token.string) and not is_allowed:
            yield f"line {token.start[0]} seems to have a credential; {remedy}, or delete it"


def _tokens(text: str) -> Iterator[tokenize.TokenInfo]:
    with contextlib.suppress(tokenize.TokenError, SyntaxError):  # Python reports it at the start
        yield from tokenize.generate_tokens(io.StringIO(text).readline)
