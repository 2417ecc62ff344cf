"""The table of corrected results: where today's program differs from a release on purpose.

Only a result that was wrong may stand here, with the reason. The tests of this folder fail for
every other difference, and for a row that no longer explains one.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Corrected:
    """`kind`: the corpus; `cases`: a pattern for the names of its cases, as in a shell."""

    kind: str
    cases: str
    releases: tuple[str, ...]
    reason: str


WITH_PLANS = ("623938d7", "b7cd5bc0", "4993cb2be")
BEFORE_EDGES = ("0410fba", "10f101a")
ASYNC = (
    "Async peers mixed their neighbours' newest models, with less weight for old ones, which moved"
    " the average of all models. Since 0396abb both ends of an edge add their share of the same"
    " difference. ad-psgd, which had one partner in a round, does so too."
)
NEVER_MIXED = (
    "With this algorithm, a peer on a slow line never mixed, and so trained alone. Since 0396abb it"
    " exchanges over several rounds."
)
SHARED_TENSOR = (
    "`super().local()` of dpsgd and qg-dsgdm gave the models themselves instead of a copy. So a"
    " message that a subclass kept changed with them, and a change of the message changed them."
)

HARMFUL_SCAFFOLD = (
    "The correction had no cap, and could end far behind plain averaging. It has one now, and backs"
    " off by other rules, as does the momentum."
)
SWINGING_SCAFFOLD = (
    "With a gain and a beta for each weight, the joint model could swing, and end behind FedAvg."
    " Each tensor has one gain now, and the model one beta."
)
SCALED_SCAFFOLD = (
    "The steps of SGD were shortened by a regime of their own, and ordinary scripts ended far"
    " behind FedAvg. One rule shortens a turn's change now, and restarts each weight's momentum."
)
BEFORE_REMAINDERS = (
    "10f101a", "0396abb", "f1725ee7", "eed4b687", "20fd53d9", "e15a8e4d", "623938d7", "b7cd5bc0",
    "4993cb2be",
)  # fmt: skip
WITHOUT_PLAN = (
    "A script's job file that named its algorithm or its local steps got no plan for slow lines."
    " A stored job stays without one."
)
LEADER_ALONE = (
    "A script's job file without training.min_peers lowered it from 2 to 1, so the leader could"
    " finish before the others had joined. A stored job keeps its value."
)

CORRECTED: tuple[Corrected, ...] = (
    Corrected("names", "*declines_plan", ("34447cd3e",), "It was false in every algorithm's job."),
    Corrected("jobs", "*, async", BEFORE_EDGES, ASYNC),
    Corrected("own code", "*, async", ("10f101a",), ASYNC),
    *(
        Corrected("jobs", f"{algorithm}, slow lines", ("10f101a",), NEVER_MIXED)
        for algorithm in ("dgd", "dgd-classic", "gossip-learning", "gossip-nesterov")
    ),
    Corrected("jobs", "variant values on slow lines", ("10f101a",), NEVER_MIXED),
    Corrected(
        "jobs",
        "variant contraction, [as]*",
        ("0396abb",),
        "algorithm.contraction is for consensus. Beside other algorithms it kept peers on slow"
        " lines from mixing, and made async peers move the average of all models.",
    ),
    *(
        Corrected("own code", cases, ("0396abb",), SHARED_TENSOR)
        for cases in ("cautious dpsgd, *", "cautious qg-dsgdm, *", "Pruned, *")
    ),
    Corrected(
        "own code",
        "Hooked, *",
        ("0396abb",),
        "dpsgd did not call take_fragment and put_fragment, which subclasses override.",
    ),
    Corrected(
        "new tables",
        "tables: amounts as classes",
        ("10f101a",),
        "Amounts of which hardly any occurs twice became a thousand classes without samples. A new"
        " run refuses them and names data.target; a run of 10f101a goes on.",
    ),
    Corrected(
        "scripts",
        "private, calls step when it logs*",
        ("10f101a", "0396abb"),
        "Calls of peer.step were counted, so a round had more noisy steps than the ledger.",
    ),
    Corrected(
        "scripts",
        "private, with a delay*",
        ("10f101a", "0396abb"),
        "The steps of the delay were taken before the ledger had them. A private script waits now.",
    ),
    Corrected(
        "scripts",
        "private, with frozen BatchNorm*",
        ("10f101a", "0396abb"),
        "The layer's statistics of the records were sent without noise. They stay fixed now.",
    ),
    Corrected(
        "scripts",
        "Hugging Face with LoRA: losses",
        ("10f101a",),
        "A round in which the Trainer did not log had no loss. The weights are the same.",
    ),
    Corrected(
        "scripts",
        "Hugging Face with a schedule*",
        ("10f101a", "0396abb"),
        "The learning rate followed the Trainer's own steps: it never came down in a shorter run,"
        " and began anew at a peer that joined late. It follows the run now.",
    ),
    Corrected("jobs", "scaffold, *", ("e15a8e4d",), HARMFUL_SCAFFOLD),
    Corrected("own code", "cautious scaffold, *", ("e15a8e4d",), HARMFUL_SCAFFOLD),
    Corrected("jobs", "scaffold, *", ("623938d7",), SWINGING_SCAFFOLD),
    Corrected("own code", "cautious scaffold, *", ("623938d7",), SWINGING_SCAFFOLD),
    Corrected("jobs", "scaffold, *", ("b7cd5bc0",), SCALED_SCAFFOLD),
    Corrected("own code", "cautious scaffold, *", ("b7cd5bc0",), SCALED_SCAFFOLD),
    Corrected("jobs", "* docs/reference/training.md, block 0", ("4993cb2be",), LEADER_ALONE),
    *(
        Corrected("jobs", f"* examples/{example}/*.toml", WITH_PLANS, WITHOUT_PLAN)
        for example in ("fine_tuning", "language_model", "segmentation")
    ),
    Corrected("jobs", "*/bandwidth.md, block 0", ("623938d7", "b7cd5bc0"), LEADER_ALONE),
    Corrected(
        "scripts",
        "weights in bfloat16*",
        BEFORE_REMAINDERS,
        "Each joint model was rounded to 16 bits, and the rest was dropped. It adds up now.",
    ),
)
