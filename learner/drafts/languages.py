"""What kind of text a column has, which decides the base that `gossipd init` drafts.

Codes such as "I21.0 E11.9" are no prose: a base knows nothing of them, and hashed words keep them
apart. Notes in telegram style have few small words of any language, so a text counts as English
unless something speaks against it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from gossipd.inputs.words import UNSPACED, words

# Of the words, this share has letters only, and a vowel if they are of the English alphabet.
PROSE = 0.5
NO_CODE = re.compile(r"[a-z]*[aeiouy][a-z]*|\D*[^\x00-\x7f]\D*")
FOREIGN_LETTERS = 0.01  # English has fewer, in names and units
ENGLISH = frozenset(
    re.findall(r"\w+", "the and of to with for not is was are has have my it this that from be")
)
# Frequent words of the languages that have few letters beyond the English ones, and that are no
# English words or usual abbreviations.
OTHERS = frozenset(
    re.findall(
        r"\w+",
        """der das und nicht mit von ist ein eine bei nach auf zu im kein keine
        het een van niet voor en geen te
        le la les de des du une pas avec pour dans
        el los las del que con por para una se
        il di che non della
        da não com uma em
        och att inte ikke og til av på
        ei ja ez eta nu cu
        yang dan tidak untuk dengan ang ng sa ya wa kwa na""",
    )
)


def is_prose(texts: Sequence[str]) -> bool:
    """Whether the texts are mostly words of a language."""
    parts = [part for text in texts for part in _parts(text)]
    return sum(NO_CODE.fullmatch(part) is not None for part in parts) > PROSE * len(parts)


def _parts(text: str) -> list[str]:
    """The words of a text, where "AB-12/x" is one."""
    if UNSPACED.search(text):
        return words(text)
    return [joined for part in text.split() if (joined := "".join(words(part)))]


def is_english(texts: Sequence[str]) -> bool:
    """Whether a base that knows only English will do."""
    letters = [letter for text in texts for letter in text if letter.isalpha()]
    if sum(not letter.isascii() for letter in letters) > FOREIGN_LETTERS * len(letters):
        return False
    found = [word for text in texts for word in text.split()]  # "LA" and "Na" are abbreviations
    if not any(word.islower() for word in found):
        found = [word.lower() for word in found]
    return 2 * sum(word in OTHERS for word in found) <= sum(word in ENGLISH for word in found)
