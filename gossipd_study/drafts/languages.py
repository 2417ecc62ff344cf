"""Detect prose and English in a column, to choose the base that reads it.

Codes such as "I21.0 E11.9" are no prose: a base knows nothing of them, and hashed words keep them
apart. Notes in telegram style have few small words of any language, so a text counts as English
unless something speaks against it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from gossipd.inputs.words import UNSPACED, words

MIN_SHARE_OF_WORDS = 0.5  # in prose; the rest may be codes and numbers
# A word has no digit, and has a vowel or a letter beyond the English alphabet.
REAL_WORD = re.compile(r"[a-z]*[aeiouy][a-z]*|\D*[^\x00-\x7f]\D*")
MAX_FOREIGN_LETTER_SHARE = 0.01  # English has fewer, in names and units
ENGLISH_WORDS = frozenset(
    re.findall(r"\w+", "the and of to with for not is was are has have my it this that from be")
)
# Frequent words of the languages that have few letters beyond the English ones, and that are no
# English words or usual abbreviations.
FOREIGN_WORDS = frozenset(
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
    """Return whether the texts are mostly words of a language."""
    tokens = [token for text in texts for token in _tokens(text)]
    real_words = [token for token in tokens if REAL_WORD.fullmatch(token)]
    return len(real_words) > MIN_SHARE_OF_WORDS * len(tokens)


def _tokens(text: str) -> list[str]:
    """Split a text at its spaces and drop the punctuation, so that "AB-12/x" stays one token."""
    if UNSPACED.search(text):  # a writing system without spaces, such as Chinese
        return words(text)
    tokens = ["".join(words(part)) for part in text.split()]
    return [token for token in tokens if token]


def is_english(texts: Sequence[str]) -> bool:
    """Return whether a base that knows only English will do."""
    letters = [letter for text in texts for letter in text if letter.isalpha()]
    foreign_letters = sum(not letter.isascii() for letter in letters)
    if foreign_letters > MAX_FOREIGN_LETTER_SHARE * len(letters):
        return False
    # Keep the case, so that the abbreviations "LA" and "Na" are not taken for the foreign words
    # "la" and "na". The exception is texts without any word in lower case.
    tokens = [token for text in texts for token in text.split()]
    if not any(token.islower() for token in tokens):
        tokens = [token.lower() for token in tokens]
    english_count = sum(token in ENGLISH_WORDS for token in tokens)
    foreign_count = sum(token in FOREIGN_WORDS for token in tokens)
    return english_count >= 2 * foreign_count  # also true if neither list has a match
