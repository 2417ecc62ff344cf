"""Jobs for `probes/jobs.py`: the files of each release, and systematic combinations of settings.

Many combinations are not valid; only those that a release took are compared.
"""

import itertools
import re
import textwrap

from learner.job.algorithms import ALGORITHMS
from learner.job.byzantine.aggregators import AGGREGATORS, PRE_AGGREGATORS
from learner.job.byzantine.attacks import ATTACKS
from learner.job.settings import RULES, TOPOLOGIES
from tests.releases.programs import source_of

# Unequal data on a sparse graph, so that a change in the mixing shows at once.
BASE = {
    "job.model.name": "mlp",
    "job.model.options": {"hidden": [6]},
    "job.partition.kind": "dirichlet",
    "job.partition.parts": 4,
    "job.gossip.topology": "ring",
    "job.training.local_steps": 2,
}
ROBUST = {"job.robust.liars": 1, "job.gossip.topology": "complete"}
SLOW = {"conditions.slow": [1], "conditions.slow_rounds": 1}
TOPK = {"job.gossip.wire": "topk", "job.gossip.fraction": 0.1}
CONTRACTION = {"job.algorithm.contraction": 0.5}
VALUES = {
    "job.algorithm.name": "consensus",
    "job.model": {"name": "values", "options": {"start": [1, 2, 4, 9]}},
    "job.data.source": "none",
    "job.partition.kind": "none",
}
# Each of them is trained with every algorithm.
FEATURES = {
    "plain": {},
    "async": {"job.training.mode": "async", "conditions.work": [1, 1, 1.5, 0.5]},
    "int8": {"job.gossip.wire": "int8"},
    "topk": TOPK,
    "fragments": {"job.gossip.fragments": 2},
    "head": {"job.model.trained": "head"},
    "personal": {"job.model.personal": ["head"]},
    "nna": ROBUST,
    "slow lines": SLOW,
    "churn and losses": {
        "conditions.absent": [3],
        "conditions.joins": [[2, 3]],
        "conditions.leaves": [[3, 0]],
        "conditions.loss": 0.3,
    },
}
# And each of these with dpsgd.
VARIANTS = {
    "bf16": {"job.gossip.wire": "bf16"},
    "sparse": {"job.gossip.wire": "sparse"},
    "auto": {"job.gossip.wire": "auto"},
    "merge": {"job.training.merge": "end"},
    "private": {"job.privacy.mechanism": "records", "job.privacy.settle": 1},
    "adapters": {"job.model.trained": "adapters"},
    "linear": {"job.model.name": "linear", "job.model.options": {}},
    "cnn": {"job.model.name": "cnn", "job.model.options": {}},
    "two-moons": {"job.data.source": "two-moons"},
    "holdout": {"job.data.holdout": 0.5, "job.seed": 7},
    "augment": {"job.data.augment": ["flip", "crop", "brightness"]},
    "quality": {"job.algorithm.weighting": "quality"},
    "samples": {"job.algorithm.name": "sgp", "job.algorithm.weighting": "samples"},
    "chebyshev": {**VALUES, **CONTRACTION},
    "values on slow lines": VALUES | SLOW,
    "contraction, topk": CONTRACTION | TOPK,
    "contraction, fragments": CONTRACTION | FEATURES["fragments"],
    "contraction, slow lines": CONTRACTION | SLOW,
    "contraction, async": CONTRACTION | FEATURES["async"],
    "uniform": {"job.gossip.mixing": "uniform", "job.gossip.topology": "star"},
    "edges": {
        "job.gossip.topology": "static",
        "job.gossip.edges": ["0 1 0.2", "1 2 0.3", "2 -> 3 0.5"],
    },
    "epochs": {"job.training.local_epochs": 1, "job.training.batch_size": 200},
    "in order": {"job.training.shuffle": False},
    "precision": {"job.training.precision": "bf16"},
    "nesterov": {"job.optimizer.nesterov": True, "job.optimizer.weight_decay": 0.01},
    "clipped": {"job.optimizer.clip_norm": 0.1, "job.optimizer.warmup_steps": 3},
    "misses": {"conditions.miss": 0.3, "conditions.one_way_loss": 0.3},
    "cuts": {"conditions.cuts": [[2, 3, 0, 1]]},
    "some clients": {"kinds": ["federated"], "federation.share": 0.5, "federation.dropout": 0.2},
    **{kind: {"kinds": [kind]} for kind in ("local", "centralized", "federated")},
    **{name: {"job.optimizer.name": name, "job.optimizer.lr": 0.01} for name in ("adam", "adamw")},
    **{
        f"schedule {name}": {"job.optimizer.schedule": name, "job.optimizer.decay_steps": 2}
        for name in ("cosine", "linear", "step")
    },
    **{
        f"topology {name}": {
            "job.gossip.topology": name,
            "job.gossip.degree": 2,
            "job.partition.parts": 6,
        }
        for name in TOPOLOGIES
    },
    **{
        f"partition {kind}": {"job.partition.kind": kind}
        for kind in ("iid", "contiguous", "gamma-similarity", "extreme", "shards", "quantity")
    },
    "partition label-separated": {"job.partition.kind": "label-separated"},
}
LYING = ROBUST | {"liars.attack": "ALittleIsEnough", "liars.each": 1}
BYZFL = LYING | {"job.robust.rule": "byzfl", "job.robust.aggregator_info": {"name": "Median"}}
VARIANTS |= {f"rule {rule}": LYING | {"job.robust.rule": rule} for rule in RULES}
VARIANTS |= {f"attack {attack}": LYING | {"liars.attack": attack} for attack in ATTACKS}
VARIANTS["attack LabelFlipping"] = ROBUST | {"liars.attack": "LabelFlipping", "liars.peers": [2]}
VARIANTS |= {name: BYZFL | {"job.robust.aggregator_info": {"name": name}} for name in AGGREGATORS}
VARIANTS |= {
    name: BYZFL | {"job.robust.pre_agg_list": [{"name": name}]} for name in PRE_AGGREGATORS
}

OWN_TRAITS = (
    {},
    {"over_rounds": True},
    {"over_rounds": True, "own_steps": True},
    {"over_rounds": True, "pairs": True, "sync": False},
    {"keeps_sum": True, "pushes": True},
)
# Every combination of one choice from each line is checked.
CHOICES = (
    [{"job.algorithm.name": name} for name in ALGORITHMS]
    + [{"job.algorithm.name": "own:Mine", "job.algorithm.traits": one} for one in OWN_TRAITS],
    [{}, *({"job.gossip.wire": wire} for wire in ("int8", "topk", "sparse"))],
    [{}, {"job.gossip.fragments": 3}, {"job.training.mode": "async"}],
    [
        {},
        CONTRACTION,
        {"job.robust.liars": 1},
        {"job.robust.rule": "own:rule"},
        {"job.algorithm.weighting": "quality"},
        {"job.model.name": "script"},
        {"job.model.trained": "head"},
        {"job.model.personal": ["head"]},
        {"job.privacy.mechanism": "records"},
    ],
)


def table_of(dotted):
    """The table with these values under dotted keys."""
    table = {}
    for key, value in dotted.items():
        *sections, last = key.split(".")
        inner = table
        for section in sections:
            inner = inner.setdefault(section, {})
        inner[last] = value
    return table


def experiment(*changes):
    """A case that is trained."""
    return {"experiment": table_of({k: v for one in (BASE, *changes) for k, v in one.items()})}


def trained_combinations():
    dpsgd = {"job.algorithm.name": "dpsgd"}
    return {
        f"{algorithm}, {name}": experiment({"job.algorithm.name": algorithm}, feature)
        for algorithm in ALGORITHMS
        for name, feature in FEATURES.items()
    } | {f"variant {name}": experiment(dpsgd, variant) for name, variant in VARIANTS.items()}


def checked_combinations():
    merged = (
        {key: value for choice in choices for key, value in choice.items()}
        for choices in itertools.product(*CHOICES)
    )
    return {f"checked {dotted}": table_of(dotted) for dotted in merged}


def files_of(commit, folder):
    """A release's example files, and the TOML on its pages, which is written into `folder`."""
    source = source_of(commit)
    paths = {
        f"{commit} {path.relative_to(source)}": path
        for path in sorted((source / "examples").rglob("*.toml"))
        if path.name not in ("gossipd.toml", "pyproject.toml")
    }
    for page in [source / "README.md", *sorted(source.glob("[de]*/**/*.md"))]:
        text = page.read_text()
        blocks = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
        indented = re.findall(r"\n\n((?: {4}.*\n|\n)+)", text)
        blocks += [textwrap.dedent(block) for block in indented if re.search(r"\w = ", block)]
        for number, block in enumerate(blocks):
            path = folder / f"{commit}-{len(paths)}.toml"
            path.write_text(block)
            paths[f"{commit} {page.relative_to(source)}, block {number}"] = path
    return {name: {"file": str(path)} for name, path in paths.items()}
