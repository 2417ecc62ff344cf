"""The former place of `files.notation`, until its last importers have moved."""

from learner.data.tables.files.notation import MOSTLY, Unclear, named, tidy

__all__ = ["MOSTLY", "Unclear", "named", "tidy"]
