"""Checks a job against the owner's limits, and words the reason for a refusal. Without I/O.

A refused job does not run here, but is sent on, because other owners may allow it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from daemon.job.offers.command import can_be_confined, takes_offers
from gossipd.bases.pin import megabytes
from gossipd.launch import NO_STUDY, has_study
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from learner.job.reasons import CODE, FAILED, LARGE_BASE, PRIVACY, UNMASKED
from learner.job.settings import Job
from learner.metadata.totals import has_totals
from learner.sandbox.confinement import UNCONFINED, code_refusal


@dataclass(slots=True)
class OwnerLimits:
    """The owner can change these while the daemon runs."""

    allowed: frozenset[str]  # the code, files and downloads of this machine that jobs may use
    source: str  # this peer's own data source, or ''; with one, the job's is not used or checked
    only_private: bool  # refuse jobs without differential privacy (privacy.require, .epsilon)
    only_masked: bool  # refuse jobs without secure aggregation (privacy.secure_aggregation)
    code: str  # whether to ask about a job that brings code, or refuse it (learner.code)
    max_base_gb: float  # the size limit for a pretrained model, in GB (bases.max_gb)
    file: str  # the name of the settings file, for the messages
    script: str = ""  # the owner's training command (learner.script)

    def runs_offer(self, job: Job) -> bool:
        """Whether the job offers a script, and the owner's command would run it."""
        return bool(job.experiment.script) and takes_offers(self.script)

    @property
    def confines_offers(self) -> bool:
        """Whether an offered script runs in the sandbox."""
        return self.code != UNCONFINED

    def offer_terms(self, job: Job) -> str:
        """Name what an approval of the job's offer is for: its text, and whether it is confined."""
        return f"{job.experiment.script} {'confined' if self.confines_offers else 'unconfined'}"

    def offer_refusal(self) -> Message:
        """Return why no offered script runs here, whatever its text; empty if one may."""
        if refusal := code_refusal(self.code, self.file):
            return refusal.prefixed("the job offers a script, and ")
        if self.confines_offers and not can_be_confined(self.script):
            return Message(
                "the job offers a script, and only a command that begins with Python can be"
                " confined",
                Remedy(
                    "name the Python of your environment in --train; or, if you trust the leader,"
                    f' set learner.code = "{UNCONFINED}" in {self.file}',
                    page=ASK_OPERATOR,
                ),
            )
        return NO_MESSAGE

    def not_allowed(self, names: Iterable[str]) -> list[str]:
        """Return the names in `names` that jobs from the network may not use."""
        return [name for name in names if name not in self.allowed]

    def _lacks_required_masking(self, job: Job) -> bool:
        return self.only_masked and not job.privacy.secure_aggregation

    def privacy_refusal(self, job: Job) -> Message:
        """Return a reason if the job has less privacy than the owner requires.

        A job that computes totals is also refused if the optional study package is not installed,
        because that package protects the totals.
        """
        if _lacks_study(job):
            return Message(f"the job has totals, and {NO_STUDY}")
        if self._lacks_required_masking(job):
            return Message(
                "the job has no secure aggregation, which this peer's owner requires"
                f" (privacy.secure_aggregation in {self.file})",
                Remedy(
                    "submit one with privacy.secure_aggregation = true",
                    page="the founder has to plan one with it",
                ),
                page="the study has no secure aggregation, which your site requires",
            )
        if self.only_private and not job.privacy.active:
            return Message(
                "the job has no privacy, which this peer's owner requires (privacy.require or"
                f" privacy.epsilon in {self.file})",
                Remedy(
                    'submit one with privacy.mechanism = "records"',
                    page="the founder has to plan one with it",
                ),
                page="the study has no differential privacy, which your site requires",
            )
        return NO_MESSAGE

    def _size_refusal(self, job: Job) -> Message:
        base = job.base
        limit = self.max_base_gb
        if base is None or base.size <= 1e9 * limit:
            return NO_MESSAGE
        size_phrase = f"{base.name} has {megabytes(base.size)}"
        return Message(
            f"the job's base {size_phrase}, and this peer's owner allows {limit:g} GB",
            Remedy(
                f"to take part, raise bases.max_gb in {self.file}",
                page=f"to take part, {ASK_OPERATOR} to allow more",
            ),
            page=f"the pretrained model {size_phrase}, and your site allows {limit:g} GB",
        )

    def refusal(self, job: Job) -> Message:
        """Check all limits for a job from the network. Returns the first reason to refuse it, or an
        empty message.
        """
        if reason := self.privacy_refusal(job) or self._size_refusal(job):
            return reason
        page_remedy = f"if you trust it, {ASK_OPERATOR} to allow it"
        if job.brings_code and (refusal := code_refusal(self.code, self.file)):
            file_name = job.model.name.partition(":")[0]
            return refusal.prefixed(
                f"the job brings code along ({file_name}), and ",
                page=f"the study brings its own program ({file_name}), and ",
            )
        if self.runs_offer(job) and (refusal := self.offer_refusal()):
            return refusal
        # `local_names` lists the code, files and downloads that the job would use on this machine.
        not_allowed = self.not_allowed(job.local_names(own_data=bool(self.source)))
        if not not_allowed:
            return NO_MESSAGE
        wants_phrase = f"wants to use {', '.join(not_allowed)} of this machine"
        return Message(
            f"the network's job {wants_phrase}, which this peer's owner has not allowed",
            Remedy(f"if you trust it: gossipctl allow {shell.join(not_allowed)}", page=page_remedy),
            page=f"the study {wants_phrase}, which your site has not allowed",
        )

    def reason_code(self, job: Job) -> str:
        """Return the word that tells other peers why this peer refuses a job."""
        if _lacks_study(job):
            return FAILED
        if self._lacks_required_masking(job):
            return UNMASKED
        if self.privacy_refusal(job):
            return PRIVACY
        if self._size_refusal(job):
            return LARGE_BASE
        return CODE  # the job brings code, or uses names that are not `allowed`


def _lacks_study(job: Job) -> bool:
    return has_totals(job) and not has_study()
