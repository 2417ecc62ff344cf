"""The result types of `data.*`, with which owners agree on how numeric columns are standardized.

All peers must use the scales that the job states. Owners can share the scales of their own data, so
that the job's scales can be made to fit the data of all owners.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, TypedDict


class OwnScales(TypedDict):
    """This owner's scales and the job's. Each is a mean and a spread, in the column's unit."""

    run: Annotated[str, "the run's name"]
    job_id: Annotated[str, "the id of an added job; '' for the network's first job"]
    figures: Annotated[Mapping[str, Sequence[float]], "this owner's rounded scales, by column"]
    in_job: Annotated[dict[str, list[float]], "the job's scales, by column"]
    logarithms: Annotated[list[str], "the columns whose scales are of their logarithms"]
    withheld: Annotated[list[str], "the columns with numbers in fewer than `least` rows"]
    least: Annotated[int, "the fewest rows or groups whose figures may be sent"]


class SharedScales(TypedDict):
    """The owner's scales were sent."""

    run: Annotated[str, "the run's name"]
    columns: Annotated[int, "of how many columns"]


class ScaleChange(TypedDict):
    """Two scales of a column, each a mean and a spread in its unit."""

    job: Annotated[list[float], "the job's scale"]
    agreed: Annotated[list[float], "the scale that the owners' figures give"]


class AgreedScales(TypedDict):
    """What the owners' figures would change."""

    run: Annotated[str, "the run's name"]
    job_id: Annotated[str, "the id of an added job; '' for the network's first job"]
    owners: Annotated[list[str], "the ids of the members that have sent figures"]
    changed: Annotated[dict[str, ScaleChange], "by column"]
    fingerprint: Annotated[str, "for `shown` of data.agree"]
    logarithms: Annotated[list[str], "the columns whose scales are of their logarithms"]
