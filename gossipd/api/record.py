"""The result types of `job.record`: a run's provenance, and its history at this peer.

The API's names `RunRecord` and `SignedRecord` mean these accounts of a run, not records of data. A
site's "part" in a model is its contribution, such as its rounds and its number of records.
"""

from typing import Annotated, Any, NotRequired, TypedDict

from gossipd.api.comparison import ModelComparison
from gossipd.api.metrics import BestFigures, ModelFigures
from gossipd.api.privacy import PrivacyAccount, SentEntry, TakenSteps
from gossipd.api.sites import SiteFigures, SitesTotal


class ModelPart(TypedDict):
    """A site's part in a model."""

    name: Annotated[str, "its name"]
    peer: Annotated[str, "its member's id"]
    is_certified: Annotated[bool, "whether an issuer has signed its name"]
    records: Annotated[int | None, "how many records it trained on; null if it does not tell"]
    is_exact: Annotated[bool, "whether numbers of records are exact, and not powers of two"]
    rounds: Annotated[int, "in how many rounds it took steps"]
    has_ended: Annotated[bool, "whether it has finished; else the rounds may be more"]
    epsilon: Annotated[
        float | None, "the ε spent on its records; null unless all steps were private"
    ]
    delta: Annotated[float, "the probability with which that bound may fail"]


class SignedPart(ModelPart):
    """A site's part in this run, as it has signed it."""

    held_out: Annotated[int | None, "how many records it held out; null if it does not tell"]
    data_digest: Annotated[str, "an HMAC of its records, whose key stays with it"]
    gossipd: Annotated[str, "its version of gossipd"]
    model_sha256: Annotated[str, "of its final model; '' before the end"]


class InheritedPart(ModelPart):
    """A site's part in a run that this one continues."""

    told_by: Annotated[list[str], "the names of the sites that have signed this"]


class SignedRecord(TypedDict):
    """Whose records are in a model (gossipd manual results)."""

    run: Annotated[str, "the run's name"]
    job_sha256: Annotated[str, "of the job's text, or ''"]
    model_sha256: Annotated[str, "of the final model; '' before the end"]
    sites: Annotated[list[SignedPart], "those that took steps in this run, by name"]
    continues: Annotated[list[str], "the runs whose model it continues"]
    inherited: Annotated[list[InheritedPart], "the sites of those runs"]
    epsilon: Annotated[float | None, "the bound ε for all sites; null if there is none"]
    delta: Annotated[float | None, "the probability with which it may fail"]
    began_at: Annotated[float | None, "the first site's beginning, Unix time in seconds"]
    ended_at: Annotated[float | None, "the last site's end, Unix time in seconds"]
    seconds: Annotated[float, "the longest time that a site has spent in rounds"]
    gaps: Annotated[list[str], "why sites may be missing here"]


class OwnPart(TypedDict):
    """What only this site knows of its part in a model."""

    is_in_model: Annotated[bool | None, "whether its records are in the model; null if unknown"]
    has_model: Annotated[bool, "whether it has a model of the run"]
    rounds: Annotated[int, "in how many rounds it took steps"]
    records: Annotated[int, "how many records it trained on"]
    held_out: Annotated[int, "how many records it held out"]
    has_same_data: Annotated[bool | None, "whether these are today's data; null if unknown"]
    is_replaced: Annotated[bool, "whether an imported file has replaced the model"]


class Contributions(SignedRecord):
    """Whose records are in a model, and whose are not."""

    is_complete: Annotated[bool, "whether no site can be missing"]
    not_in_model: Annotated[list[str], "the names of other sites whose records are not in it"]
    own: Annotated[OwnPart, "this site's part"]


class SeenMember(TypedDict):
    """Another member that was seen during a run."""

    name: Annotated[str, "its name"]
    records: Annotated[int, "roughly how many records it has; 0 if unknown"]
    left_out: Annotated[str, "why it did not train, or ''"]


class RecordedEvent(TypedDict):
    """Equal events of a run."""

    kind: Annotated[str, "their kind"]
    data: Annotated[
        dict[str, Any], "the last one's data without empty values, with its peer's `name`"
    ]
    at: Annotated[float, "when the first happened, Unix time in seconds"]
    last_at: Annotated[float, "when the last happened, Unix time in seconds"]
    count: Annotated[int, "how many there were"]


class EarlierRun(TypedDict):
    """A stored run of a lower version."""

    run: Annotated[str, "the run's name"]
    sites: Annotated[list[str], "its sites"]
    records: Annotated[int | None, "how many records its answer is of; null without one"]
    changed: Annotated[
        list[str] | None, "the settings that differ now; null if its job is not stored"
    ]


class RunHistory(TypedDict):
    """What this peer has noted during a run. What an earlier release did not note is missing."""

    versions: Annotated[
        list[dict[str, str]],
        "of gossipd, its protocol and libraries, by name; several after an upgrade",
    ]
    members: Annotated[dict[str, SeenMember], "by id"]
    events: Annotated[list[RecordedEvent], "what a reader of the results should know"]
    sites: Annotated[list[SiteFigures], "as in model.sites"]
    total: NotRequired[Annotated[SitesTotal | None, "as in model.sites"]]
    began_at: NotRequired[Annotated[float, "when this peer began, Unix time in seconds"]]
    model: NotRequired[Annotated[str, "the model in words"]]
    records: NotRequired[Annotated[int, "how many records this peer has trained on"]]
    part: NotRequired[Annotated[int | None, "its part of a partitioned data set, from 1"]]
    best: NotRequired[Annotated[BestFigures | None, "the best model"]]
    last: NotRequired[Annotated[ModelFigures | None, "the last model; null while rounds go on"]]
    not_chosen: NotRequired[Annotated[str, "why no best model is chosen, or ''"]]
    patience_off: NotRequired[Annotated[str, "why training.patience did not count here, or ''"]]
    data_since: NotRequired[
        Annotated[int, "the rounds up to this one were evaluated on other data"]
    ]
    data_changed: NotRequired[Annotated[str, "how the data have changed during the run, or ''"]]
    device: NotRequired[Annotated[str | None, "the device that has computed"]]
    notes: NotRequired[Annotated[list[str], "what was noticed when the data were read"]]


class RunRecord(RunHistory, PrivacyAccount):
    """Who trained a run, with which versions, and what happened."""

    run: Annotated[str, "the run's name"]
    peer: Annotated[str, "this peer's id"]
    name: Annotated[str, "this peer's name"]
    contributions: Annotated[Contributions, "whose records are in the model"]
    earlier_runs: Annotated[list[EarlierRun], "oldest first"]
    comparison: Annotated[
        ModelComparison | None,
        "the last one of `gossipctl compare`, unless the data have changed since",
    ]
    sent: Annotated[list[SentEntry], "what other peers were given in the whole run"]
    taken_before: Annotated[list[TakenSteps], "the private steps of the runs that it continues"]
    declared_before: Annotated[float, "the ε that the owner has declared for those runs"]
