"""The former place of `files.reading`, until its last importers have moved."""

from learner.data.tables.files.reading import NO_NAME, Table, missing, read

__all__ = ["NO_NAME", "Table", "missing", "read"]
