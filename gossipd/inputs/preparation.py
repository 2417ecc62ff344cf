"""The versions of the preparation.

A model is useless with other inputs than it was trained on. So a version never changes once it is
released, and a new way of reading files gets a new number. A job and an exported model name their
version. `tests/releases` compares each version with the release that introduced it.
"""

from __future__ import annotations

AS_STORED = 1
AS_SEEN = 2
BY_RECORD = 3
WHOLE = 4
REDUCED = 5
SPACED = 6
SUBHEADINGS = 7
CHECKED = 8
SIGNED = 9
VERSIONS = {
    AS_STORED: "only uint8 is divided by 255, and axes and pictures are taken as they are stored",
    AS_SEEN: "images of whole numbers are divided by 255, channels are moved to the front, and"
    " pictures are turned upright and scaled by their bit depth",
    BY_RECORD: "as 2, and the held-out records follow from their contents or groups; pictures"
    " get their colour profile and a ground, and more files are read",
    WHOLE: "as 3, and a pretrained base gets the whole of a picture, and a long text in windows",
    REDUCED: "as 4, and a large JPEG is decoded at a half, a quarter or an eighth of its size",
    SPACED: "as 5, and a table's numbers may have any kind of space between their thousands",
    SUBHEADINGS: "as 6, and further lines of headings below a table's column names are left out",
    CHECKED: "as 7, and a workbook's 55 % is 55; a table with misread rows is refused",
    SIGNED: "as 8, and a table's negative numbers may be written as (1.2), 1.2- or with a dash",
}
# The most tokens that version 4 reads of a text, piece by piece ("in windows"): about 6,000 English
# words.
TEXT_TOKENS = 8192
# For each version, the earliest version that converts a record to the same inputs. So all later
# versions count as version 2. This table ignores three special cases: version 3 differs for
# pictures that are transparent or have a colour profile, 4 for records that a base reads, and 5 for
# large JPEG files.
SAME_INPUTS = {version: min(version, AS_SEEN) for version in VERSIONS}
NEWEST = max(VERSIONS)
# The version that is assumed if a job or an exported model names no version. Peers of protocol
# version 17 cannot name a version and always use this one, so this constant never changes.
UNNAMED = AS_SEEN
