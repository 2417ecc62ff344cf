"""The table of corrected results: where today's program differs from a release on purpose.

Only a result that was wrong may stand here, with the reason. The tests of this folder fail for
every other difference, and for a row that no longer explains one.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Corrected:
    """`kind`: the corpus; `cases`: a pattern for the names of its cases, as in a shell."""

    kind: str
    cases: str
    releases: tuple[str, ...]
    reason: str


CORRECTED: tuple[Corrected, ...] = (
    Corrected(
        "new tables",
        "tables: amounts as classes",
        ("10f101a",),
        "Amounts of which hardly any occurs twice became a thousand classes without samples. A new"
        " run refuses them and names data.target; a run of 10f101a goes on.",
    ),
)
