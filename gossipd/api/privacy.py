"""The result types of `privacy.*`: what this peer has sent, what that reveals, and its limits.

With differential privacy, each training step raises ε. The daemon's privacy account counts what was
spent in this way.
"""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.approval import SecureSums


class MeterReading(TypedDict):
    """How well this peer's own messages tell its training records from others."""

    run: Annotated[str, "the run's name"]
    round: Annotated[int, "the round of the newest measurement"]
    right: Annotated[float, "the share of pairs guessed right; 0.5 is blind guessing"]
    error: Annotated[float, "its standard error"]
    members: Annotated[int, "how many training records were tried"]
    others: Annotated[int, "how many held-out records were tried"]
    messages: Annotated[int, "how many messages were measured"]
    omits_gradients: NotRequired[
        Annotated[bool, "whether the messages also had mean gradients, which were not attacked"]
    ]


class JobPrivacy(TypedDict):
    """The section [privacy] of a job."""

    mechanism: Annotated[str, "none, or records for differential privacy"]
    epsilon: Annotated[float, "the limit ε for the whole job"]
    delta: Annotated[float, "the probability with which the limit may fail"]
    clip: Annotated[float, "the Euclidean norm to which each record's gradient is clipped"]
    settle: Annotated[int, "how many final rounds only mix"]
    secure_aggregation: Annotated[bool, "whether members get only sums of updates"]


class OwnerPrivacy(TypedDict):
    """The section [privacy] of gossipd.toml."""

    require: Annotated[bool, "whether only jobs with differential privacy are trained"]
    epsilon: Annotated[float, "the limit ε for all jobs together; 0 for none"]
    delta: Annotated[float, "the probability with which that limit may fail"]
    secure_aggregation: Annotated[bool, "whether only jobs with it are trained"]


class TakenSteps(TypedDict):
    """Steps with differential privacy on this peer's records."""

    run: Annotated[str, "the run's name"]
    noise: Annotated[float, "the noise, relative to the clipping norm"]
    rate: Annotated[float, "the probability of a record to be in a step"]
    steps: Annotated[int, "how many steps"]


class PrivacyAccount(TypedDict):
    """What was spent of the privacy of this peer's records."""

    meter: Annotated[MeterReading | None, "null before the first measurement"]
    taken: Annotated[list[TakenSteps], "the private steps so far"]
    declared: Annotated[float, "an ε that the owner said was spent besides"]
    uncounted: Annotated[
        list[str],
        "what is in the model without a count: script (its steps), import (a file's weights)",
    ]
    failed_epsilon: Annotated[str, "a sentence on stored runs whose ε did not hold, or ''"]


class PrivacyStatus(PrivacyAccount):
    """What neighbours can learn about this peer's records, and the limits to it."""

    run: Annotated[str | None, "the current run; null without a job"]
    job: Annotated[JobPrivacy | None, "the job's limits"]
    sums: Annotated[SecureSums | None, "null without secure aggregation"]
    owner: Annotated[OwnerPrivacy, "the owner's limits"]
    declared_by_run: Annotated[dict[str, float], "the declared ε, by run"]
    restored: Annotated[bool, "whether private training waits for privacy.confirm after a restore"]
    declared_by_script: Annotated[bool, "whether only the owner's script knows of the limit"]
    samples: Annotated[int, "how many records this peer trains on"]
    batch_size: Annotated[int | None, "the job's records in a step"]
    steps: Annotated[int | None, "the job's steps in a round"]
    rounds: Annotated[int | None, "the job's rounds"]


class SentEntry(TypedDict):
    """What one peer was given of one kind."""

    hour: Annotated[int, "when, in hours since 1970 (UTC)"]
    peer: Annotated[str, "the receiver's id, or 'ticket ID' for the holder of a ticket"]
    name: Annotated[str, "the receiver's name, or ''"]
    run: Annotated[str, "the run's name"]
    what: Annotated[str, "the kind of message"]
    first_round: Annotated[int, "the round of the first message"]
    last_round: Annotated[int, "the round of the last message"]
    messages: Annotated[int, "how many messages"]
    bytes: Annotated[int, "their size together; 0 for a gradient, which is a part of others"]


class SentInHour(SentEntry):
    """What one peer was given of one kind within an hour."""

    job: Annotated[str, "the job's name; '' if its run was deleted"]


class SentList(TypedDict):
    """What other peers were given."""

    sent: Annotated[list[SentInHour], "oldest first"]


class DeclaredEpsilon(TypedDict):
    """What the owner said was spent besides the counted steps."""

    declared: Annotated[float, "the sum of all declared ε"]


class PrivacyReset(TypedDict):
    """The count begins at 0 again."""

    taken: Annotated[list[TakenSteps], "always empty"]
