"""Tells the owners' scripts in which of their untrained tensors they differ at the start.

`gossipd.script.model.untrained` says which tensors these are. One member, the *reference*,
publishes its hashes on the topic UNTRAINED. That is the leader, or the member with the lowest id if
the leader has no script. Every other member announces only the names that differ.

Rules kept here:
- the first hashes of a run stay its reference. A leader that comes later does not replace them,
  because the run has not begun from its values;
- a tensor may be computed from an owner's records, as class weights are, and the hash of a small
  one gives its values away. So in a job that hides more than usual (`_why_hidden`), the reference
  publishes only the hashes of tensors that it sends anyway, and the others nothing;
- a script that resumes may have loaded a checkpoint, so its exchanged buffers are not compared;
- a difference is a warning, not a refusal: earlier releases have trained such scripts.
"""

from __future__ import annotations

from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import Untrained
from daemon.job.state.topics import UNTRAINED
from gossipd.printable import printable
from gossipd.script.model.frozen import TensorHash
from gossipd.script.model.names import short_list
from gossipd.script.model.untrained import differing, explain, is_exchanged
from learner.job.settings import Job
from learner.protocol.messages import ScriptTold, TellScript

UNTRAINED_SINCE = 25  # the protocol version from which peers compare these tensors
NOT_COMPARED = "gossipd does not compare {} between the owners, because {}. Check them yourselves"


class UntrainedCheck:
    """The comparison in one run of scripts."""

    def __init__(
        self, local: LocalPeer, learner: Learner, notices: Notices, posted: PostedJob
    ) -> None:
        self._local = local
        self._learner = learner
        self._notices = notices
        self._run = posted.run
        self._why_hidden = _why_hidden(posted.job)
        self._script_hashes: tuple[str, ...] = ()  # as the current script has given them
        self._hashes: tuple[str, ...] = ()  # those of them that are compared
        self._compared: object = None  # the inputs of the last comparison
        self._said: set[str] = set()  # the warnings that the current script has got

    def on_new_script(self) -> None:
        """Tell the next script the differences too."""
        self._compared = None
        self._said.clear()

    async def compare(self, script: ScriptTold, leader: str) -> None:
        """Publish this peer's notice, and tell the script of new differences. Raises
        LearnerDied."""
        local = self._local
        if not (script.is_attached and script.untrained_hashes):
            return
        inputs = (script, self._notices.version(UNTRAINED.name), local.members)
        if inputs == self._compared:
            return
        self._compared = inputs
        self._take_hashes(script)
        self._publish_hashes(script, leader)
        for warning in [*self._differences(script, leader), *self._gaps(script)]:
            if warning not in self._said:
                self._said.add(warning)
                number = local.progress.position.round
                local.report(
                    "train.warning", {"kind": "tensors", "round": number, "reason": warning}
                )
                await self._learner.call(TellScript("say", warning), ScriptTold)

    def _take_hashes(self, script: ScriptTold) -> None:
        if script.untrained_hashes == self._script_hashes:
            return
        self._script_hashes = script.untrained_hashes
        tally = self._local.contribution.tally
        resumes = tally is not None and tally.rounds > 0
        skipped = script.buffers if resumes else ()
        self._hashes = tuple(
            text
            for text in script.untrained_hashes
            if not is_exchanged(TensorHash.parse(text).name, skipped)
        )

    def _references(self) -> dict[str, tuple[str, ...]]:
        notices = self._notices.read(UNTRAINED, self._run)
        return {peer: notice.hashes for peer, notice in notices.items() if notice.hashes}

    def _publish_hashes(self, script: ScriptTold, leader: str) -> None:
        local = self._local
        me = local.overlay.my_id
        with_script = (local.trainers.live_others() - local.members.left_out) | {me}
        stands_in = leader not in with_script and me == min(with_script)
        if self._references() or not (me == leader or stands_in):
            return
        hashes = tuple(
            text
            for text in self._hashes
            if not self._why_hidden or is_exchanged(TensorHash.parse(text).name, script.buffers)
        )
        if hashes:
            self._notices.publish(UNTRAINED, Untrained(hashes), run=self._run, at_once=True)

    def _differences(self, script: ScriptTold, leader: str) -> list[str]:
        local = self._local
        me = local.overlay.my_id
        if not (references := self._references()):
            return []
        reference = leader if leader in references else min(references)
        donor = "this script" if reference == me else local.name_of(reference)
        if reference != me:
            names = differing(self._hashes, references[reference])
            if not self._why_hidden:
                notice = Untrained(differing=tuple(names)) if names else None
                self._notices.publish(UNTRAINED, notice, run=self._run, at_once=True)
            return explain(names, script.buffers, f"between this script and {donor}", donor)
        return [
            warning
            for peer, notice in sorted(self._notices.read(UNTRAINED, self._run).items())
            for warning in explain(
                [*map(printable, notice.differing)],
                script.buffers,
                f"between this script and {local.name_of(peer)}",
                donor,
            )
        ]

    def _gaps(self, script: ScriptTold) -> list[str]:
        """Say which tensors cannot be compared."""
        local = self._local
        names = [TensorHash.parse(text).name for text in script.untrained_hashes]
        older = [
            peer
            for peer in local.members.ready & local.overlay.links.keys()
            if local.overlay.version_of(peer) < UNTRAINED_SINCE
        ]
        if older:
            cause = f"the gossipd of {local.names_of(older)} is older"
            return [NOT_COMPARED.format(short_list(names), cause)]
        unsent = [name for name in names if not is_exchanged(name, script.buffers)]
        if self._why_hidden and unsent:
            return [NOT_COMPARED.format(short_list(unsent), self._why_hidden)]
        return []


def _why_hidden(job: Job) -> str:
    """Say why nothing may leave a peer about a tensor that it does not send; '' if a hash may."""
    if job.privacy.active:
        return "the job is private"
    if job.privacy.secure_aggregation:
        return "the job has secure aggregation"
    if job.model.buffers == "keep":
        return "the job keeps all buffers with their owners (model.buffers)"
    return ""
