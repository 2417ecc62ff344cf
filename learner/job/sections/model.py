"""The section [model] of a job: which network is trained, and which of its weights."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from learner.job.sections.study import why_no_sites
from learner.schema import Problem, setting

NETWORKS = ("linear", "mlp", "table", "cnn", "convnet")  # the built-in ones
MODELS = (*NETWORKS, "values", "script")
# The versions of `model.freezing`.
AS_RELEASED = 1  # as in gossipd 0.1: the head is the layer that was assigned last
BY_OUTPUTS = 2  # the head is the layer that gives the outputs


@dataclass(frozen=True, slots=True)
class Model:
    """Which network is trained."""

    name: str = setting(
        "mlp",
        "script (each peer's own training script, gossipd manual scripts), linear, mlp, table (a"
        " linear path beside a hidden layer, on numbers with bends;"
        " gossipd manual data), cnn, convnet,"
        " torchvision:NAME (a torchvision classifier), values (for algorithm consensus: a vector"
        " per part, in options.start), package.module:factory, or FILE.py:factory, whose text the"
        " job brings along;"
        " a factory is called with (input_shape, classes, **options) and returns a torch Module",
    )
    options: dict[str, Any] = setting(
        {}, "keyword arguments for the model, such as {hidden = [128]} for mlp"
    )
    buffers: str = setting(
        "average",
        "floating-point buffers such as BatchNorm statistics: mixed like the weights, or kept",
        choices=("average", "keep"),
    )
    trained: str = setting(
        "all",
        "which weights are trained: all, head (the layer that gives the outputs) or adapters (the"
        " head, and an addition of rank 4 to each other layer). The others must be pretrained, by a"
        " base or the model's code, and dpsgd, qg-dsgdm and scaffold do not send them",
        choices=("all", "head", "adapters"),
        since=12,
    )
    freezing: int = setting(
        0,
        "1 divides the model as gossipd 0.1 does: the head is the layer that was assigned last,"
        " frozen weights may be random, and their BatchNorm statistics are sent. 0 is 2, except in"
        " runs that 0.1 has begun or takes part in",
        minimum=0,
        maximum=BY_OUTPUTS,
        since=18,
    )
    personal: tuple[str, ...] = setting(
        (),
        "layers that each peer trains for itself and never sends: their names in the model's"
        " state_dict, patterns such as *norm*, or head (the layer that gives the outputs)",
        since=16,
    )
    site_intercepts: tuple[str, ...] = setting(
        (),
        "the sites of a study that have an intercept of their own, in a built-in network. It shows"
        " the others a site's base rate (gossipd manual studies)",
        since=19,
    )
    code: str = setting(
        "",
        "the text of FILE.py; gossipctl job submit reads it in the folder of the job file, and"
        " each owner before it runs (gossipd manual jobs)",
        since=17,
    )
    attached: str = setting(
        "",
        "the hash of the code, if it is too long for the job's message; set by gossipd",
        since=17,
    )
    base: str = setting(
        "",
        "a pretrained encoder of pictures or texts, on whose features `name` is the head: a model"
        " of timm or transformers on the Hugging Face Hub, such as timm/resnet18.a1_in1k, or its"
        " folder"
        " (gossipd manual pretrained). With it, name is linear and trained is head by default",
        since=18,
    )
    pinned: dict[str, Any] = setting(
        {},
        "the files of the base by SHA-256, its licence and its origin; set by gossipd when the job"
        " is drafted or submitted",
        since=18,
    )

    @property
    def may_have_batch_norm(self) -> bool:
        """The built-in networks have none, and that of a base is never trained."""
        return self.name not in (*NETWORKS, "values")

    @property
    def freezes(self) -> bool:
        """Whether the model's vector has frozen weights. Those of a base are not in it."""
        return self.trained != "all" and not self.base

    @property
    def freezes_as_released(self) -> bool:
        """Whether head and body are told apart as in gossipd 0.1, which had no bases."""
        return self.freezing == AS_RELEASED and not self.base

    @property
    def tunes_base(self) -> bool:
        """Whether the base is fine-tuned. The network then contains it, and takes pictures or texts
        in place of features."""
        return bool(self.base) and self.trained != "head"

    def random_body(self, evidence: str = "") -> str:
        """Return the error text for a model whose frozen weights are random. `evidence` is an
        optional remark, such as " (fc.weight changes with the seed)"."""
        return (
            f'model.trained = "{self.trained}" leaves the body of {self.name} frozen, but its'
            f" weights are random, not pretrained{evidence}. Name a pretrained model in model.base,"
            ' load trained weights in your own code, or set model.trained = "all". For random'
            " weights on purpose, set model.freezing = 1"
        )


def check_intercepts(
    model: Model, source: str, *, is_private: bool, is_robust: bool
) -> list[Problem]:
    """Check `model.site_intercepts`, in a job that may be private or have a robust rule."""
    key = "model.site_intercepts"
    if not model.site_intercepts:
        return []
    if model.name not in NETWORKS:
        return [Problem(source, key, f"is for the networks {', '.join(NETWORKS)}", "leave it out")]
    if is_private:
        return [Problem(source, key, "would get the noise of all private sites", "leave it out")]
    if is_robust:
        message = "are each moved by one site, which a robust rule takes for an attack"
        return [Problem(source, key, message, "leave it out")]
    wrong = why_no_sites(model.site_intercepts)
    return [Problem(source, key, wrong)] if wrong else []
