"""Type aliases for parameters that several methods share, with the reference's description."""

from typing import Annotated, Any

from gossipd.api.steps import PageForm

NAMES_RUN = "a run's number, name or id, from job.runs; '' for the current one"
RunName = Annotated[str, NAMES_RUN]  # the method gets the id (`daemon.api.methods`)
PeerName = Annotated[str, "a member's id, the beginning of its id, its site, or its name"]
KindPrefix = Annotated[str, "only events whose kind begins with this"]
WantsBest = Annotated[bool, "the best model instead of the last one, if one was chosen"]
WantsPersonal = Annotated[bool, "add the personal tensors that this peer's script has stored"]
WantsLastComplete = Annotated[
    bool, "of an incomplete run: the last model that all owners have trained"
]

JobName = Annotated[str, "a job's name or id, from job.list"]
JobTable = Annotated[dict[str, Any] | None, "the job's settings by section; or give `toml`"]
JobToml = Annotated[str | None, "the text of a job.toml; or give `job`"]
DataSource = Annotated[str, "the source of this peer's data for the job; '' as configured"]
ScriptCommand = Annotated[str, "the command of the job's training script; '' as configured"]
Priority = Annotated[int, "of jobs that cannot run at the same time, the higher one goes first"]

AbsentSites = Annotated[list[str] | None, "the sites' names; null for those that are missing now"]
AddedSites = Annotated[list[str] | None, "further sites to put on the roster"]
DeletesCopies = Annotated[bool, "also delete the copies that job.copies names"]
ShownFingerprint = Annotated[
    str, "the `fingerprint` of what the owner has read: refuse if that has changed; '' for anything"
]
FormChanges = Annotated[PageForm | None, "the inputs that have changed"]

ParentRun = Annotated[str, "the number, name or id of the run whose model it begins from; or ''"]
FromBest = Annotated[bool, "begin from the parent's best model, and not from its last one"]
OnlyEvaluates = Annotated[bool, "take no step, so that all owners only evaluate that model"]
