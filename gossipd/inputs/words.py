"""Splits a text into words, and hashes each word to a bucket (the hashing trick).

So peers need no shared vocabulary, which would reveal words from their records. Trained models
depend on these rules, so the rules never change. This module is plain Python.
"""

from __future__ import annotations

import re
import unicodedata
import zlib

# Writing systems without spaces between words: Thai, Lao, Tibetan, Burmese, Khmer, kana, Chinese.
UNSPACED = re.compile(
    "([\u0e00-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff]+)"
)


class _Separators(dict[int, int]):
    """A table for `str.translate` that replaces everything except letters, digits and combining
    marks by a space. The `\\w` of regular expressions is not used, because it would cut words of
    Indian languages at each vowel sign.
    """

    def __missing__(self, code: int) -> int:
        self[code] = code if unicodedata.category(chr(code))[0] in "LNM" else ord(" ")
        return self[code]


_SEPARATORS = _Separators()


def words(text: str) -> list[str]:
    """The words of a text in lower case. In a writing system without spaces, each pair of
    neighbouring characters is a word."""
    spaced = unicodedata.normalize("NFKC", text).casefold().translate(_SEPARATORS)
    if spaced.isascii():
        return spaced.split()
    tokens: list[str] = []
    for place, part in enumerate(UNSPACED.split(spaced)):
        # `split` puts the matches of UNSPACED at the odd positions.
        if place % 2:
            tokens += (part[at : at + 2] for at in range(max(1, len(part) - 1)))
        else:
            tokens += part.split()
    return tokens


def bucket(word: str, buckets: int) -> int:
    """CRC-32 of the word in UTF-8, modulo `buckets`: the same on every machine."""
    return zlib.crc32(word.encode(errors="replace")) % buckets


def buckets_of(text: str, buckets: int) -> set[int]:
    """The buckets of a text's words."""
    return {bucket(word, buckets) for word in words(text)}
