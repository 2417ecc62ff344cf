"""The answer to a script's hello, as far as the job decides it: refusals, warnings and the welcome.

`learner.script.run_model` checks the script's model, and `gossipd.script.protocol` has the fields.
"""

from __future__ import annotations

from gossipd.messages import Message as OwnerMessage
from gossipd.script.protocol import VERSION, Message
from learner.errors import LearnerError
from learner.job.algorithms import QUASI_GLOBAL, SCAFFOLD
from learner.job.settings import Job
from learner.job.sizes import weighs_records

NO_MOMENTUM = (
    "the job's algorithm qg-dsgdm replaces the momentum of the script's optimizer: write"
    " gossipd.attach(model, optimizer) with torch.optim.SGD(…, momentum=0.9, nesterov=True), or"
    ' submit the job with algorithm = "dpsgd"'
)
NO_NOISE = (
    "the job is private, but gossipd adds no noise to this script's steps and does not count them:"
    " neither the job's ε nor your own limits what it sends. Unless the script does that itself,"
    " end it and use gossipd.private.attach (gossipd manual privacy)"
)
OLD_COUNT = (
    "this script's copy of gossipd counts calls of peer.step, not the optimizer's steps. The ε on"
    " record is too small unless the script calls it after each step: upgrade that copy"
)
SAMPLES_ARE_TOLD = (
    "this job weighs peers by their records, so your partners learn this number: samples={}"
)
UNCORRECTED = (
    "this script averages its model, but its gradients are not corrected (scaffold): {}. That can"
    " cost the joint model most of its gain"
)
NO_DELAY = "a private script ignores training.delay: it takes no step before that is counted"


def script_mu(job: Job) -> float:
    """Return μ of the quasi-global momentum that a script computes; 0 for other algorithms."""
    return job.algorithm.mu if job.algorithm.name == QUASI_GLOBAL else 0.0


def why_uncorrected(job: Job, hello: Message) -> str:
    """Say why a script takes part without the correction that its job has, or return ''."""
    if job.algorithm.name != SCAFFOLD:
        return ""
    return str(hello.get("uncorrected", "its copy of gossipd is too old"))


def check_hello(job: Job, hello: Message) -> None:
    """Raise LearnerError (script) if a script's gossipd or optimizer does not fit."""
    if hello["version"] != VERSION:
        raise LearnerError(
            "script",
            OwnerMessage(
                f"its gossipd speaks version {hello['version']} of the protocol between script"
                f" and daemon, this daemon {VERSION}",
                "install the same gossipd for both",
            ),
        )
    if script_mu(job) and not hello.get("nesterov"):
        raise LearnerError("script", NO_MOMENTUM)


def privacy_warnings(job: Job, hello: Message) -> list[str]:
    """What the owner of a script has to know about what it reveals, and about its part in a
    private job."""
    if job.algorithm.name == SCAFFOLD and weighs_records(job) and hello["samples"] > 1:
        return [SAMPLES_ARE_TOLD.format(hello["samples"])]
    if not job.privacy.active:
        return []
    if not hello["rate"]:
        return [NO_NOISE]
    warnings = []
    if job.training.delay:
        warnings.append(NO_DELAY)
    if "real_steps" not in hello:
        warnings.append(OLD_COUNT)
    return warnings


def welcome(job: Job, hello: Message, *, part: int, starts: bool) -> Message:
    """Return the fields of the welcome. If the script `starts`, its weights are the first ones."""
    shared = job.partition
    return {
        "part": part,
        "parts": 1 if shared.kind == "none" else shared.parts,
        "buffers": job.model.buffers == "average",
        "starts": starts,
        "ends": True,
        "grows": True,
        "compares": True,
        "meanings": True,
        "folders": True,
        "guards": job.training.guard,
        "corrects": job.algorithm.name == SCAFFOLD and not why_uncorrected(job, hello),
        "joint": job.privacy.secure_aggregation,
    }
