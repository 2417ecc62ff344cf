"""The former place of `files.cells`, until its last importers have moved."""

from learner.data.tables.files.cells import (
    Cells,
    Mask,
    Numbers,
    Places,
    number_text,
    of_places,
    of_texts,
)

__all__ = ["Cells", "Mask", "Numbers", "Places", "number_text", "of_places", "of_texts"]
