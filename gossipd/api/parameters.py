"""Type aliases for the parameters that several methods of the control API share.

Each alias has the parameter's type, and the description that the API's reference shows. A *run* is
one training of a job, a *member* is a peer of the network, and an *owner* is the person who runs a
peer.
"""

from typing import Annotated, Any

from gossipd.api.steps import PageForm

RunName = Annotated[str, "a run from model.list; '' for the current one"]
PeerName = Annotated[str, "a member's id, the beginning of its id, its site, or its name"]
KindPrefix = Annotated[str, "only events whose kind begins with this"]
WantsBest = Annotated[bool, "the best model instead of the last one, if one was chosen"]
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
FormChanges = Annotated[PageForm | None, "the inputs that have changed"]
