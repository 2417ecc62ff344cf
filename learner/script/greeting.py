"""Compares a script's hello with the job, and refuses it or builds its welcome and its warnings.

`gossipd.script.transport.handshake` has the fields of both messages. `learner.script.run_model`
checks the script's model.
"""

from __future__ import annotations

import os

from gossipd.messages import Message as OwnerMessage
from gossipd.script.protocol import VERSION, Message
from gossipd.script.transport.handshake import Hello, TooOld, Welcome
from gossipd.script.transport.segments import segment_names
from learner.errors import LearnerError
from learner.job.algorithms import QUASI_GLOBAL, SCAFFOLD
from learner.job.plans import may_have_plan, may_stream
from learner.job.settings import Job
from learner.job.sizes import weighs_records
from learner.script.by_clock import FLOWER_IGNORES_CLOCK

SAME_RELEASE = "install the same gossipd for both"
OLD_SCRIPT = OwnerMessage(
    "its copy of gossipd is older than 0.9.0, so it cannot train this run",
    "start the script again with the new gossipd run, or upgrade gossipd in its environment",
)
NO_MOMENTUM = (
    "the job's algorithm qg-dsgdm replaces the momentum of the script's optimizer: write"
    " gossipd.attach(model, optimizer) with torch.optim.SGD(…, momentum=0.9, nesterov=True), or"
    ' submit the job with algorithm = "dpsgd"'
)
NO_NOISE = (
    "the job is private, but this script would send its weights without noise. Attach it with"
    " gossipd.private.attach(model, optimizer, loader). A Trainer's callback and a Flower app"
    " cannot train a private job (gossipd manual privacy)"
)
SAMPLES_ARE_SHARED = (
    "this job weighs peers by their records, so your partners learn this number: samples={}"
)
UNCORRECTED = (
    "this script averages its model, but its gradients are not corrected (scaffold): {}. That can"
    " cost the joint model most of its gain"
)
NO_RUN = (
    "the network trains {}, but this script does not ask for it. It needs the same calls of"
    " gossipd.config and gossipd.attach as the leader's script"
)
BEST_IS_PRIVATE = (
    "the job is private, and `best` would show the others scores of your records, without noise."
    " Leave it out"
)
BEST_IS_TRUSTING = (
    "the job has a robust rule, but with `best` one Byzantine peer could choose the model, by its"
    " scores. Leave it out"
)
NO_DELAY = "a private script ignores training.delay: it takes no step before that is counted"


def script_mu(job: Job) -> float:
    """Return the coefficient μ of the script's momentum in qg-dsgdm; 0 for other algorithms."""
    return job.algorithm.mu if job.algorithm.name == QUASI_GLOBAL else 0.0


def why_uncorrected(job: Job, hello: Hello) -> str:
    """Return why a script cannot apply scaffold's gradient correction. Return '' if it can, or if
    the job has another algorithm.
    """
    return hello.why_uncorrected if job.algorithm.name == SCAFFOLD else ""


def read_hello(message: Message) -> Hello:
    """Parse a hello. Raises LearnerError (script) if it is malformed or of another version."""
    version = message.get("version")
    if version != VERSION:
        finding = (
            f"its gossipd speaks version {version} of the protocol between script and daemon, this"
            f" daemon {VERSION}"
        )
        raise LearnerError("script", OwnerMessage(finding, SAME_RELEASE))
    try:
        return Hello.from_message(message)
    except TooOld:
        raise LearnerError("script", OLD_SCRIPT) from None
    except ValueError as error:
        finding = f"its hello is malformed: {error}"
        raise LearnerError("script", OwnerMessage(finding, SAME_RELEASE)) from None


def check_hello(job: Job, hello: Hello) -> None:
    """Raise LearnerError (script) if a script cannot take its steps as the job needs them."""
    # In an experiment (its number is not 0), a script must say which run it wants.
    if job.experiment.number and not hello.run:
        raise LearnerError("script", NO_RUN.format(job.experiment))
    if job.privacy.active:
        _check_private(hello)
    if hello.best and job.robust.active:
        raise LearnerError("script", BEST_IS_TRUSTING)
    if script_mu(job) and not hello.has_nesterov_momentum:
        raise LearnerError("script", NO_MOMENTUM)
    if job.training.round_s and not hello.follows_clock:
        raise LearnerError("script", FLOWER_IGNORES_CLOCK)


def _check_private(hello: Hello) -> None:
    """Raise LearnerError (script) if a script would send something that ε does not cover."""
    if hello.best:
        raise LearnerError("script", BEST_IS_PRIVATE)
    if not hello.sampling_rate:  # only `gossipd.private.attach` reports a rate
        raise LearnerError("script", NO_NOISE)


def warnings_for(job: Job, hello: Hello) -> list[str]:
    """List what the owner of an accepted script has to know."""
    warnings = privacy_warnings(job, hello)
    if reason := why_uncorrected(job, hello):
        warnings.append(UNCORRECTED.format(reason))
    return warnings


def privacy_warnings(job: Job, hello: Hello) -> list[str]:
    """List warnings about what a script reveals, and about its steps in a private job."""
    has_told_samples = hello.samples > 1  # `samples` is this peer's size, or 1 if unknown
    # gossipd may have chosen this weighting itself, so the owner may not expect it.
    if weighs_records(job) and has_told_samples:
        return [SAMPLES_ARE_SHARED.format(hello.samples)]  # such a job is never private
    if job.privacy.active and job.training.delay:
        return [NO_DELAY]
    return []


def make_welcome(job: Job, hello: Hello, *, part: int, needs_weights: bool) -> Welcome:
    """Build the welcome. If `needs_weights` is true, the run begins with the script's weights."""
    corrects = job.algorithm.name == SCAFFOLD and not why_uncorrected(job, hello)
    # An overlap needs more shared memory, and a plan can introduce one later.
    has_delay = job.training.delay > 0 or (hello.follows_plans and may_have_plan(job))
    return Welcome(
        pid=os.getpid(),
        part=part,
        parts=1 if job.partition.kind == "none" else job.partition.parts,
        exchanges_buffers=job.model.buffers == "average",
        needs_initial_weights=needs_weights,
        has_guard=job.training.guard,
        segment_names=segment_names(
            has_delay=has_delay, corrects=corrects, streams=hello.can_stream and may_stream(job)
        ),
        corrects_gradients=corrects,
        has_secure_aggregation=job.privacy.secure_aggregation,
        accepts_folder=True,
    )
