"""Tells the owners' scripts in which of their untrained tensors they differ at the start.

`gossipd.script.model.untrained` says which tensors these are. Small frozen parameters are compared
here too. Such a tensor may be computed from an owner's records, as class weights are, so its hashes
leave a peer only blinded (`daemon.job.scripts.tensor_questions`).

One member, the *reference*, publishes its points on the topic UNTRAINED. That is the leader, or the
member with the lowest id if the leader has no script. Every other member publishes a question. Once
the reference has answered, it announces only the names that differ.

Rules kept here:
- the first reference of a run stays. A leader that comes later does not replace it, because the run
  has not begun from the leader's values;
- each answer lets a member test one guess, so a member gets few answers. In a job that hides more
  than usual (`_why_hidden`), the reference answers only about tensors that it sends anyway or that
  all must have, and the others announce no names;
- a script that resumes may have loaded a checkpoint, so its exchanged buffers are not compared;
- a script with another frozen parameter is refused. Any other difference is a warning.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner
from daemon.job.scripts import tensor_questions
from daemon.job.scripts.blinding import Blinder
from daemon.job.scripts.tensor_questions import Forms
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import Untrained
from daemon.job.state.topics import UNTRAINED
from gossipd.printable import printable
from gossipd.script.model.frozen import MAX_NAME_LENGTH, TensorHash
from gossipd.script.model.names import short_list
from gossipd.script.model.untrained import explain, is_exchanged
from learner.job.settings import Job
from learner.protocol.messages import ScriptTold, TellScript

MAX_QUESTIONS = 8  # that are answered for one member. It asks again after each restart
# These two limits keep a notice small enough. Overflow rules: further questions wait until earlier
# ones are withdrawn, and further frozen tensors are compared as one.
MAX_ANSWERED_TENSORS = 360  # in all open answers together
MAX_FROZEN = 16
FURTHER_FROZEN = "further frozen tensors"
NOT_COMPARED = "gossipd does not compare {} between the owners, because {}. Check them yourselves"
OTHER_FROZEN = (
    "the frozen weights differ {where}: {names}. Load the same values, or attach with"
    " personal={patterns} at all owners"
)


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
        self._blinder = Blinder()
        self._script_hashes: tuple[str, ...] = ()  # as the current script has given them
        self._frozen_names: set[str] = set()
        self._points: Forms = {}  # of the current script's tensors that are compared
        # At the reference: its published points, the answers by the question's id, and how many
        # each member has got.
        self._reference_points: Forms = {}
        self._answers: dict[str, tuple[str, ...]] = {}
        self._questions: Counter[str] = Counter()
        # At any other member: the names that differ; None until its question is answered.
        self._differing: list[str] | None = None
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
        if not (script.is_attached and (script.untrained_hashes or script.small_frozen_hashes)):
            return
        inputs = (script, self._notices.version(UNTRAINED.name), local.members)
        if inputs == self._compared:
            return
        self._compared = inputs
        self._take_hashes(script)
        names = [TensorHash.parse(text).name for text in script.untrained_hashes]
        if hidden := [name for name in names if self._is_hidden(name, script)]:
            await self._tell("say", NOT_COMPARED.format(short_list(hidden), self._why_hidden))

        notices = self._notices.read(UNTRAINED, self._run)
        reference = self._reference(notices, leader)
        if reference == local.overlay.my_id:
            self._answer(script, notices)
            for peer, notice in sorted(notices.items()):
                names = [*map(printable, notice.differing)]
                await self._explain(script, names, local.name_of(peer), is_reference=True)
        elif reference is not None:
            names = self._ask(notices[reference])
            await self._explain(script, names, local.name_of(reference), is_reference=False)

    def _take_hashes(self, script: ScriptTold) -> None:
        script_hashes = (*script.untrained_hashes, *script.small_frozen_hashes)
        if script_hashes == self._script_hashes:
            return
        self._script_hashes = script_hashes
        tally = self._local.contribution.tally
        resumes = tally is not None and tally.rounds > 0
        skipped = script.buffers if resumes else ()
        untrained = map(TensorHash.parse, script.untrained_hashes)
        hashes = [tensor for tensor in untrained if not is_exchanged(tensor.name, skipped)]
        # Without a norm, only the hash counts. Few values often have the same norm and projection
        # in another order.
        frozen = [
            replace(
                tensor,
                name=tensor.name[-MAX_NAME_LENGTH:] if n < MAX_FROZEN else FURTHER_FROZEN,
                norm=0.0,
            )
            for n, tensor in enumerate(map(TensorHash.parse, script.small_frozen_hashes))
        ]
        self._frozen_names = {tensor.name for tensor in frozen}
        forms = tensor_questions.forms_of([*hashes, *frozen])
        self._points = tensor_questions.blinded(self._blinder, forms)
        self._differing = None

    def _reference(self, notices: dict[str, Untrained], leader: str) -> str | None:
        """Return the member that is the reference or has to become it; None to wait for one."""
        local = self._local
        me = local.overlay.my_id
        if references := [peer for peer, notice in notices.items() if notice.points]:
            return leader if leader in references else min(references)
        with_script = (local.trainers.live_others() - local.members.left_out) | {me}
        stands_in = leader not in with_script and me == min(with_script)
        return me if me == leader or stands_in else None

    def _answer(self, script: ScriptTold, notices: dict[str, Untrained]) -> None:
        """Publish the reference's points, and its answers to the open questions."""
        if not self._reference_points:
            self._reference_points = {
                name: points
                for name, points in self._points.items()
                if not self._is_hidden(name, script)
            }
        points = self._reference_points
        answers: dict[str, tuple[str, ...]] = {}
        for peer, notice in sorted(notices.items()):
            # A member that has gone would never withdraw its question.
            is_asking = notice.question and peer in self._local.trainers.live_others()
            if not is_asking or (len(answers) + 1) * len(points) > MAX_ANSWERED_TENSORS:
                continue
            key = tensor_questions.question_id(notice.question)
            if key not in self._answers and self._questions[peer] < MAX_QUESTIONS:
                self._questions[peer] += 1
                self._answers[key] = tensor_questions.tags(self._blinder, points, notice.question)
            if key in self._answers:
                answers[key] = self._answers[key]
        self._publish(Untrained(points=points, answers=answers) if points else None)

    def _ask(self, reference: Untrained) -> list[str]:
        """Ask the reference, and return the names that differ; none until it has answered."""
        if self._differing is None:
            question = {name: own for name, own in self._points.items() if name in reference.points}
            answer = reference.answers.get(tensor_questions.question_id(question))
            if question and answer is None:
                self._publish(Untrained(question=question))
                return []
            self._differing = tensor_questions.differing(
                self._blinder, question, reference.points, answer or ()
            )
        announced = () if self._why_hidden else tuple(self._differing)
        self._publish(Untrained(differing=announced) if announced else None)
        return self._differing

    def _publish(self, notice: Untrained | None) -> None:
        self._notices.publish(UNTRAINED, notice, run=self._run, at_once=True)

    async def _explain(
        self, script: ScriptTold, names: Sequence[str], other: str, *, is_reference: bool
    ) -> None:
        """Tell the script that these tensors differ from those of the member `other`."""
        where = f"between this script and {other}"
        donor = "this script" if is_reference else other
        untrained = [name for name in names if name not in self._frozen_names]
        for warning in explain(untrained, script.buffers, where, donor):
            await self._tell("say", warning)
        if frozen := [name for name in names if name in self._frozen_names]:
            patterns = json.dumps([name for name in frozen if name != FURTHER_FROZEN])
            reason = OTHER_FROZEN.format(where=where, names=short_list(frozen), patterns=patterns)
            await self._tell("say" if is_reference else "refuse", reason)

    async def _tell(self, word: str, reason: str) -> None:
        if reason in self._said:
            return
        self._said.add(reason)
        number = self._local.progress.position.round
        self._local.report("train.warning", {"kind": "tensors", "round": number, "reason": reason})
        await self._learner.call(TellScript(word, reason), ScriptTold)

    def _is_hidden(self, name: str, script: ScriptTold) -> bool:
        is_common = is_exchanged(name, script.buffers) or name in self._frozen_names
        return bool(self._why_hidden) and not is_common


def _why_hidden(job: Job) -> str:
    """Say why nothing may leave a peer about a tensor that it does not send; '' if it may answer
    questions.
    """
    if job.privacy.active:
        return "the job is private"
    if job.privacy.secure_aggregation:
        return "the job has secure aggregation"
    if job.model.buffers == "keep":
        return "the job keeps all buffers with their owners (model.buffers)"
    return ""
