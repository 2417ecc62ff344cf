"""Takes this peer through the choice of one best model, by the rules of `ballots`.

The loop calls `see_script` before a round, `after_round` after it, and `conclude` at the end. The
task `follow` fetches candidates meanwhile, so no round waits for a download.

Rules kept here:
- the learner is asked only between rounds, or after the end;
- the best model so far is exported at once, so it is there after a stop or a crash too;
- large files are written beside the rounds, with one export at a time. So a large model's export
  begins only after a later round. After its last round, this peer waits for them;
- a script finishes only when all voters have the verdict's file, because its daemon may end with
  it. That wait ends if nothing happens for QUIET_S, and the time to save a model;
- a peer that cannot store a file answers without it, so a full disk makes no other voter wait;
- a failure of the choice is reported, and never ends the training.
"""

from __future__ import annotations

import contextlib
import math
from functools import partial
from pathlib import Path

import trio

from daemon.job.best.ballots import (
    BALLOT,
    Ballot,
    Candidate,
    Entry,
    Place,
    Tally,
    Verdict,
    rounds_between,
)
from daemon.job.best.candidate_files import CandidateFiles
from daemon.job.best.own_ballot import OwnBallot
from daemon.job.best.wording import figures_of, last_lines
from daemon.job.exchange.inbox import BYTES_PER_VALUE
from daemon.job.monitors.best_model import FILE, show_best
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import JointBest
from daemon.job.state.round_result import RoundResult
from daemon.job.state.waiting import saving_s
from gossipd.system.files import remove
from learner.protocol.candidates import CHOSEN, FOLDER
from learner.protocol.messages import (
    CandidateScored,
    ChooseCandidate,
    Configured,
    Exported,
    KeepCandidate,
    ScoreCandidate,
    ScriptTold,
    TellScript,
)
from overlay.transfer.data_link import Blob, FetchFailed

# With more files than this, the voters that have not answered for the oldest are not waited for.
MAX_HELD = 8
QUIET_S = 120.0  # a guess at how much longer than this peer the others evaluate and fetch a model
RETRY_S = 2.0  # between two attempts to fetch a file
NO_METRIC = 'best="{0}" has no effect: `evaluate` has returned no finite {0}. It has returned: {1}'


class JointChoice:
    """This peer's part in the choice of one run."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        notices: Notices,
        pending_files: PendingFiles,
        *,
        posted: PostedJob,
        configured: Configured,
        folder: Path,
    ) -> None:
        """`folder` holds the run's checkpoints."""
        self._local = local
        self._learner = learner
        self._notices = notices
        self._pending_files = pending_files
        self._run = posted.run
        self._folder = folder
        self._me = local.overlay.my_id
        self._own = OwnBallot(local, notices, posted.job, run=self._run, layout=configured.layout)
        self._files = CandidateFiles(
            local,
            folder,
            layout=configured.layout,
            size_bytes=BYTES_PER_VALUE * configured.dimension,
        )
        self._lock = trio.Lock()  # held while the ballot and the files change
        self._has_concluded = False
        self._exported: Verdict | None = None  # what the file of the best model has
        self._exporting: Verdict | None = None  # what it is about to have
        self._export_ended: trio.Event | None = None
        self._unwritten: set[str] = set()  # this peer's candidates whose files are pending
        self._is_export_postponed = False  # because the best candidate had no file yet
        self._closed_round = 0  # of the newest candidate that was closed
        self._round_s = 0.0  # of the last round with steps and without an evaluation
        self._cost_s = 0.0  # of the last candidate, with the scoring of fetched ones since
        self._has_score = False  # whether the script's last evaluation gave a score
        self._rescored: set[Place] = set()  # the candidates that were scored from their files
        self._unstored: dict[str, float] = {}  # when each fetched file could not be written
        self._has_lacked_room = False  # for one of its own candidates
        self._said: set[str] = set()
        self._show()

    @property
    def _ballot(self) -> Ballot:
        assert self._own.value is not None
        return self._own.value

    def _ballots(self) -> dict[str, Ballot]:
        """Return the ballots that fit this peer's, including its own."""
        own = self._ballot
        ballots = self._notices.read(BALLOT, self._run) | {self._me: own}
        return {
            voter: ballot
            for voter, ballot in ballots.items()
            if (ballot.by, ballot.layout) == (own.by, own.layout)
        }

    def _tally(self, *, awaited: set[str] | None = None) -> Tally:
        local = self._local
        live = local.trainers.live_others() | {self._me}
        if awaited is None:
            awaited = (live - local.members.left_out) | {self._me}
        return Tally(self._ballots(), live=live, awaited=awaited)

    # The loop's calls. They raise LearnerDied.

    def see_script(self, script: ScriptTold) -> None:
        """Begin or end this peer's part, as its script's argument `best` says."""
        by = "" if self._own.value is None else self._ballot.by
        if script.is_attached and script.best != by:
            self._own.begin(script.best)
            self._own.publish()
            self._forget_best()
            self._show()

    async def after_round(self, result: RoundResult) -> None:
        """Offer the round's model if it was evaluated, and take in the others' answers."""
        if self._own.value is None:
            return
        async with self._lock:
            self._has_concluded = False
            self._own.reopen()
            completed = self._local.progress.position.round
            round_s = result.round_s or 0.0
            if (evaluation := result.evaluation) is None:
                self._own.note_presence(completed, span=result.span)
                if result.local_s:  # a replayed exchange has no steps, and takes almost no time
                    self._round_s = round_s / result.span
                await self._advance()
                return
            began = trio.current_time()
            if self._is_export_postponed:  # the new candidate may beat it, and be pending in turn
                await self._export_best_so_far()
            # A round that is repeated after a restart keeps its first model, which may be the best.
            if self._ballot.entry_at(Place(result.round)) is None:
                await self._offer(Place(result.round))
            # A peer without a joint model counts as absent. Otherwise it would take every
            # candidate from the others.
            has_offered = self._ballot.entry_at(Place(result.round)) is not None
            self._own.note_presence(completed, span=result.span if has_offered else 0)
            cost_s = self._cost_s + evaluation.seconds + trio.current_time() - began
            self._cost_s = 0.0
            round_s = self._round_s or (round_s - evaluation.seconds) / result.span
            self._own.change(every=rounds_between(cost_s, round_s))
            await self._advance()
            metrics = evaluation.last.get("figures", {})
            if metrics and self._ballot.by[1:] not in metrics.keys() | evaluation.figures.keys():
                await self._say_once(NO_METRIC.format(self._ballot.by[1:], ", ".join(metrics)))

    async def conclude(self) -> list[str]:
        """Offer the final model, and wait for the verdict. Returns lines for the script's owner."""
        if self._own.value is None and self._notices.read(BALLOT, self._run):
            # A peer that has joined during the merge has had no round.
            self.see_script((await self._learner.call(TellScript(""), ScriptTold))[0])
        if self._own.value is None:
            return []
        async with self._lock:
            if self._ballot.verdict is None:
                await self._offer(Place(self._local.progress.position.round, is_final=True))
                await self._pending_files.wait_for_followed()
                self._own.change(has_ended=True)
        await self._await_verdict()
        # The verdict has freed the room of its rivals. Try that before the script is told.
        if self._ballot.verdict is not None and self._exported is None:
            async with self._lock:
                await self._advance()
        self._has_concluded = True
        self._local.touch()
        return last_lines(
            self._local,
            self._tally(),
            exported=self._exported,
            has_lacked_room=self._has_lacked_room,
        )

    async def _await_verdict(self) -> None:
        quiet_s = QUIET_S + saving_s(self._local.progress)
        ballots = None
        changed_at = trio.current_time()
        while True:
            async with self._lock:
                await self._advance()
            tally = self._tally()
            verdict = tally.verdict()
            if all(tally.ballots[voter].verdict == verdict for voter in tally.awaited) and (
                verdict is not None or tally.is_complete
            ):
                return
            now = trio.current_time()
            if tally.ballots != ballots:
                ballots = tally.ballots
                changed_at = now
            elif now > max(changed_at, self._files.active_at) + quiet_s:
                break
            else:
                await self._until_news()
        # Choose among the voters that have ended, by the candidates that all of them have scored.
        ended = {voter for voter in tally.awaited if tally.ballots[voter].has_ended}
        tally = self._tally(awaited=ended | {self._me})
        async with self._lock:
            if self._ballot.verdict is None and (best := tally.best()) is not None:
                await self._export_own_copy(best, tally)

    async def _until_news(self) -> None:
        # A change during this task's last await has not woken it, so do not wait for long.
        with trio.move_on_after(RETRY_S):
            await self._local.news()

    # The background.

    async def follow(self) -> None:
        """Fetch the files that this peer lacks, and after its end follow a verdict that prevails.
        Runs until cancelled. Raises LearnerDied."""
        while True:
            if self._own.value is None:
                await self._local.news()
                continue
            version = self._notices.version(BALLOT.name)
            if self._has_concluded:
                async with self._lock:
                    await self._advance()
            tally = self._tally()
            lacking = [sha256 for sha256 in self._wanted(tally) if not self._files.has(sha256)]
            is_settled = self._has_concluded and version == self._notices.version(BALLOT.name)
            if not lacking:
                await (self._local.news() if is_settled else self._until_news())
            elif await self._fetch_any(lacking, tally):
                self._local.touch()
            else:
                await trio.sleep(RETRY_S)

    async def _fetch_any(self, lacking: list[str], tally: Tally) -> bool:
        """Returns whether a file has arrived, even if it could not be stored."""
        for sha256 in lacking:
            if trio.current_time() < self._unstored.get(sha256, -math.inf) + QUIET_S:
                continue  # each attempt costs a download
            try:
                if await self._files.fetch(sha256, tally.donors(sha256)):
                    return True
            except OSError as error:
                self._report_failure(error)
                self._unstored[sha256] = trio.current_time()
                return True
        return False

    async def provide(self, stream: str) -> Blob:
        """Serve a neighbour's request for a candidate. Raises FetchFailed."""
        sha256 = stream.partition(" ")[2]
        if self._own.value is None or sha256 not in self._ballot.held_files():
            raise FetchFailed("this peer does not hold that candidate")
        places = [entry.place for entry in self._ballot.entries if entry.sha256 == sha256]
        place = max(places, default=Place(self._local.progress.position.round))
        return await self._files.provide(sha256, round=place.round)

    # One step of the choice.

    def _wanted(self, tally: Tally) -> list[str]:
        """List the files that this peer needs: the verdict's, or else those to score."""
        if self._ballot.has_ended and (verdict := tally.verdict()) is not None:
            return [verdict.sha256]
        return [candidate.sha256 for candidate in self._unanswered(tally)]

    def _unanswered(self, tally: Tally) -> list[Candidate]:
        if self._ballot.verdict is not None:
            return []
        # The model of this round and later ones may yet become this peer's own.
        before = math.inf if self._ballot.has_ended else self._ballot.last_round
        return [
            candidate
            for candidate in tally.candidates
            if candidate.place.round < before
            and (self._lacks_answer(candidate) or self._may_score_again(candidate))
        ]

    def _lacks_answer(self, candidate: Candidate) -> bool:
        own = self._ballot.entry_at(candidate.place)
        # A file is scored once, even if its donor's sketch of it is wrong.
        has_scored_file = own is not None and own.sha256 == candidate.sha256
        return self._me not in candidate.answers and not has_scored_file

    def _may_score_again(self, candidate: Candidate) -> bool:
        """Whether this peer had no score then, as without a script, and has scores now."""
        lacks_score = self._me not in candidate.scorers
        return lacks_score and self._has_score and candidate.place not in self._rescored

    async def _advance(self) -> None:
        """Score the files that have arrived, export the best model, and drop the beaten ones."""
        tally = self._tally()
        for candidate in self._unanswered(tally):
            if self._files.has(candidate.sha256):
                await self._score(candidate)
            elif candidate.sha256 in self._unstored and self._lacks_answer(candidate):
                self._abstain(tally.copy_of(candidate))
        tally = self._tally()
        verdict = tally.verdict() if self._ballot.has_ended else None
        if verdict is not None:
            await self._accept(verdict)
        elif self._ballot.verdict is None:
            await self._export_best_so_far()
        self._drop_beaten()
        self._show_candidates()
        self._own.publish()
        self._show()
        if self._own.warning:
            await self._say_once(self._own.warning)

    def _abstain(self, copy: Entry) -> None:
        """Answer without a score for a candidate whose file this peer cannot store."""
        unscored = CandidateScored(copy.sha256, copy.sketch, why_unwritten="no room")
        self._own.enter(copy.place, unscored)

    async def _accept(self, verdict: Verdict) -> None:
        """Confirm the verdict once its model is exported, or cannot be stored here."""
        is_exported = self._files.has(verdict.sha256) and await self._export(verdict)
        if not is_exported:
            if verdict.sha256 not in self._unstored:
                return
            if self._local.progress.results.best is not None:
                self._remove_export()  # an earlier choice must not pass for the verdict
        self._own.change(verdict=verdict)

    async def _offer(self, place: Place) -> None:
        # This peer may get a candidate that it could not store from another voter later.
        kept = tuple(entry.place.key for entry in self._ballot.entries)
        command = KeepCandidate(place.key, kept, in_background=True)
        try:
            scored, _ = await self._learner.call(command, CandidateScored)
        except LearnerFailed as error:
            self._report_failure(error)
            return
        if scored.why_unwritten:
            self._has_lacked_room = True
            self._report_failure(scored.why_unwritten.replace(scored.sha256, "…"))
        if scored.sha256:
            self._has_score = self._own.enter(place, scored)
        if scored.pending:
            self._unwritten.add(scored.sha256)
            on_end = partial(self._on_candidate_written, scored.sha256, trio.current_time())
            self._pending_files.follow(scored.pending, "a candidate for the best model", on_end)

    def _on_candidate_written(self, sha256: str, began: float, error: LearnerFailed | None) -> None:
        """After an error, `_drop_beaten` finds that the file is missing."""
        self._unwritten.discard(sha256)
        self._cost_s += trio.current_time() - began
        if error is not None:
            self._has_lacked_room = True
            self._report_failure(str(error).replace(sha256, "…"))
        self._delete_unneeded_files()  # it may have been beaten meanwhile

    async def _score(self, candidate: Candidate) -> None:
        began = trio.current_time()
        command = ScoreCandidate(candidate.place.key, candidate.sha256)
        try:
            scored, _ = await self._learner.call(command, CandidateScored)
        except LearnerFailed as error:
            self._report_failure(error)
            self._files.delete(candidate.sha256)
            return
        self._has_score = self._own.enter(candidate.place, scored)
        if self._has_score:
            self._rescored.add(candidate.place)
        self._cost_s += trio.current_time() - began

    async def _export_best_so_far(self) -> None:
        tally = self._tally()
        if (best := tally.best()) is not None:
            await self._export_own_copy(best, tally)
        elif self._own.scores_other_weights and self._exported is not None:
            self._remove_export()  # the scores that chose it were taken back

    async def _export_own_copy(self, best: Candidate, tally: Tally) -> None:
        """Export a choice that is not final, for which the others' bits are worth no download."""
        own = self._ballot.entry_at(best.place)
        if own is None:
            return
        self._is_export_postponed = not self._files.has(own.sha256)
        if self._is_export_postponed:
            return
        if own.is_held and self._me in best.answers:
            await self._export(tally.as_verdict(Candidate(best.place, own.sha256, best.answers)))

    async def _export(self, verdict: Verdict) -> bool:
        """Make a candidate the run's best model. Returns whether it is by now."""
        if await self._is_exporting():
            return False
        if verdict.is_same_choice(self._exported):
            return True
        owners = tuple(sorted(map(self._local.name_of, verdict.owners)))
        command = ChooseCandidate(
            key=verdict.place.key,
            sha256=verdict.sha256,
            path=str(self._folder / FILE),
            round=verdict.place.round,
            metric=self._ballot.by[1:],
            score=verdict.score,
            owners=owners,
            in_background=True,
        )
        on_end = partial(self._on_exported, verdict, command)
        self._exporting = verdict
        try:
            exported, _ = await self._learner.call(command, Exported)
        except LearnerFailed as error:
            on_end(error)
            return False
        self._export_ended = self._pending_files.follow(exported.pending, "the best model", on_end)
        return not await self._is_exporting() and verdict.is_same_choice(self._exported)

    async def _is_exporting(self) -> bool:
        """Whether an export is pending. After the last round, wait for it instead."""
        if self._export_ended is None or self._export_ended.is_set():
            return False
        if self._ballot.has_ended:
            await self._export_ended.wait()
        return not self._export_ended.is_set()

    def _on_exported(
        self, verdict: Verdict, command: ChooseCandidate, error: LearnerFailed | None
    ) -> None:
        is_taken_back = self._exporting is None
        self._exporting = None
        if is_taken_back:
            self._remove_export()
        elif error is None:
            self._exported = verdict
            show_best(self._local, figures_of(command, self._ballot, self._run))
            self._delete_unneeded_files()
        else:
            self._report_failure(error)
            if error.kind == "checkpoint":  # the file is damaged, so fetch it again
                self._files.delete(verdict.sha256)
            elif error.kind == "disk":
                self._unstored[verdict.sha256] = trio.current_time()

    def _drop_beaten(self) -> None:
        """Stop holding the candidates that are skipped, or beaten for good."""
        tally = self._tally()
        held_before = self._ballot.held_files()
        held_elsewhere = {
            entry.place
            for voter, ballot in tally.ballots.items()
            for entry in ballot.entries
            if entry.is_held and voter != self._me
        }
        # The score of a model that this peer could not store waits for a slower voter's file.
        awaited = {entry.place for entry in self._ballot.entries if not entry.was_closed}
        still_needed = held_elsewhere | set(filter(tally.may_come, awaited - tally.skipped))
        if self._ballot.verdict is not None:  # its score counts again if the run is extended
            still_needed.add(self._ballot.verdict.place)
        self._own.let_go(tally.skipped, still_needed=still_needed)
        held = [entry for entry in self._ballot.entries if entry.is_held]
        judge = self._tally(awaited=set() if len(held) > MAX_HELD else None)
        closed = {candidate.place for candidate in judge.candidates if judge.is_closed(candidate)}
        self._own.note_closed(closed - tally.skipped)
        dropped = {
            candidate.place
            for candidate in judge.candidates
            if judge.is_beaten_for_good(candidate, holder=self._me)
        }
        dropped |= {entry.place for entry in held if not self._has_file_soon(entry.sha256)}
        if (newest := tally.newest_closed()) is not None:
            self._closed_round = max(self._closed_round, newest.round)
        # After a network split, this peer may have gone back to an earlier round.
        self._closed_round = min(self._closed_round, self._local.progress.position.round)
        # A verdict that was given alone may still be overruled, so its rivals stay until then.
        if self._ballot.verdict is not None and not tally.undecided:
            dropped = {entry.place for entry in held}
        self._own.let_go(dropped, still_needed=still_needed)
        if dropped or self._ballot.held_files() != held_before:
            self._own.publish()  # first, so that no crash leaves a ballot with deleted files
            self._delete_unneeded_files()

    def _delete_unneeded_files(self) -> None:
        needed = {verdict.sha256 for verdict in (self._exported, self._exporting) if verdict}
        if self._own.value is not None:
            needed |= {*self._ballot.held_files(), *self._wanted(self._tally())}
        self._files.keep_only(needed)

    def _has_file_soon(self, sha256: str) -> bool:
        return sha256 in self._unwritten or self._files.has(sha256)

    # What the owner sees.

    def _show(self) -> None:
        """Tell the schedule of evaluations and `training.patience` how the choice stands."""
        joint = None
        if self._own.value is not None:
            tally = self._tally()
            best = tally.best() or self._exported
            best_round = self._closed_round if best is None else best.place.round
            joint = JointBest(tally.every, stale_rounds=self._closed_round - best_round)
        self._local.progress.results.joint_best = joint

    def _show_candidates(self) -> None:
        """Renew the number of candidates, which also grows while the best model stays."""
        best = self._local.progress.results.best
        closed = self._ballot.closed
        if self._exported is not None and best is not None and best["candidates"] != closed:
            show_best(self._local, best | {"candidates": closed})

    def _forget_best(self) -> None:
        """Delete a best model that was chosen in another way."""
        self._files.keep_only(())
        self._remove_export()

    def _remove_export(self) -> None:
        self._exported = None
        self._exporting = None
        for path in (self._folder / FILE, self._folder / FOLDER / CHOSEN):
            with contextlib.suppress(OSError):  # the next choice replaces it
                remove(path)
        show_best(self._local, None)

    async def _say_once(self, text: str) -> None:
        if text not in self._said:
            self._said.add(text)
            number = self._local.progress.position.round
            self._local.report("train.warning", {"kind": "best", "round": number, "reason": text})
            await self._learner.call(TellScript("say", text), ScriptTold)

    def _report_failure(self, error: Exception | str) -> None:
        reason = f"a candidate for the best model: {error}"
        if reason not in self._said:
            self._said.add(reason)
            self._local.report("checkpoint.failed", {"reason": reason})
