"""The result types of `script.*`, with which a script finds the run that it belongs to."""

from typing import Annotated, Any, NotRequired, TypedDict


class ExperimentStanding(TypedDict):
    """The experiment that a script gets."""

    reason: Annotated[str, "why the script waits or is refused, or ''"]
    experiment: Annotated[int, "its number; 0 if there is none"]
    is_idle: Annotated[bool, "at a peer that follows: whether no other script trains it now"]
    is_leader_starting: Annotated[bool, "whether gossipd run is starting the leader's script"]


class FoundConfig(ExperimentStanding):
    """The values for `gossipd.config`."""

    leads: Annotated[bool, "whether this peer submits the runs, so that its own values count"]
    is_occupied: Annotated[bool, "whether a script is attached here to a run that has not ended"]
    is_refused: Annotated[bool, "whether the job cannot have experiments"]
    config: Annotated[dict[str, Any], "the experiment's values, unless this peer leads or waits"]


class FoundRun(ExperimentStanding):
    """What a script does next."""

    action: Annotated[str, "attach, submit, wait or refuse"]
    run: Annotated[str, "the run to attach to ('' for any); else the current one, or ''"]
    is_finished: Annotated[bool, "whether the run to attach to has ended"]
    job: Annotated[dict[str, Any] | None, "the job to submit, without the script's plan"]
    unallowed_keys: Annotated[list[str], "its keys that need script.allow_keys first"]
    is_edited: NotRequired[Annotated[bool, "whether other code has begun the unfinished run"]]
    notes: NotRequired[Annotated[list[str], "what the owner should know about a new run"]]


class RunStart(TypedDict, total=False):
    """How the leader's next experiment begins. Its script passes this on to script.find_run."""

    parent: Annotated[str, "the id of the run from whose model it begins"]
    parent_best: Annotated[bool, "whether that is its best model"]
    parent_sha256: Annotated[str, "the hash of that model"]
    evaluates: Annotated[bool, "whether it takes no step"]
    offer: Annotated[str, "the hash of the script that it offers"]
    offered_files: Annotated[list[str], "the paths of that script's files, within its folder"]


class RecordedCode(TypedDict):
    """What has become of a script's digest."""

    is_recorded: Annotated[bool, "false if the run has ended, or is not the current one"]


class OwnError(TypedDict):
    """Why this peer's script has failed last."""

    run: Annotated[str, "the id of its run"]
    lines: Annotated[list[str], "exactly what would be sent: its last traceback, or its last lines"]
    leader: Annotated[str, "the name of the member who would get it"]
    is_sent: Annotated[bool, "whether it was sent"]
    shown: Annotated[str, "the fingerprint of the text and that member, for script.send_error"]


class ReceivedError(TypedDict):
    """Why another owner's script has failed, as that owner says."""

    peer: Annotated[str, "the sender's id"]
    name: Annotated[str, "its name"]
    run: Annotated[str, "the id of the run"]
    lines: Annotated[list[str], "the text"]


class ScriptErrors(TypedDict):
    """The errors of the scripts that daemons have started."""

    own: Annotated[OwnError | None, "null at the leader, or if none has failed since the start"]
    sends_later_ones: Annotated[bool, "whether this leader gets later errors unasked"]
    received: Annotated[list[ReceivedError], "the last ones of each member, the oldest first"]


class AllowedKeys(TypedDict):
    """The keys whose values may go to all members, although they might be credentials."""

    keys: Annotated[list[str], "all that are allowed for this job, also by share.keys"]


class FetchedModel(TypedDict):
    """The model of a run that this peer has missed."""

    has_arrived: Annotated[bool, "false if no neighbour has given it"]


class ExpectedScript(TypedDict):
    """The time for which a script was announced is over."""

    run: Annotated[str, "the job's current run, or ''"]


class ReportedMetrics(TypedDict):
    """What was entered into a finished run's results."""

    names: Annotated[list[str], "the metrics that had no value of the final model before"]
