"""The versions of the preparation of data: how files become the inputs of a model.

A model is of no use with other inputs than those it was trained on. So a version never changes once
it is released; a new way of reading gets a new number, and `tests/releases` compares each version
with the release that brought it.
"""

from __future__ import annotations

AS_STORED = 1
AS_SEEN = 2
BY_RECORD = 3
WHOLE = 4
REDUCED = 5
SPACED = 6
VERSIONS = {
    AS_STORED: "only uint8 is divided by 255, and axes and pictures are taken as they are stored",
    AS_SEEN: "images of whole numbers are divided by 255, channels are moved to the front, and"
    " pictures are turned upright and scaled by their bit depth",
    BY_RECORD: "as 2, and the held-out records follow from their contents or groups; pictures"
    " get their colour profile and a ground, and more files are read",
    WHOLE: "as 3, and a pretrained base gets the whole of a picture, and a long text in windows",
    REDUCED: "as 4, and a large JPEG is decoded at a half, a quarter or an eighth of its size",
    SPACED: "as 5, and a table's numbers may have any kind of space between their thousands",
}
TEXT_TOKENS = 8192  # that version 4 reads of a text: about 6,000 English words
# For each version, the first version that makes the same inputs of a record. There are three
# exceptions. Version 3 differs for pictures that are transparent or have a colour profile, version
# 4 for the records of a base, and version 5 for large JPEG files.
SAME_INPUTS = {version: min(version, AS_SEEN) for version in VERSIONS}
NEWEST = max(VERSIONS)
# The version of jobs and exported models that name none. Peers of protocol version 17 cannot name
# one and prepare like this, so this never changes.
UNNAMED = AS_SEEN
