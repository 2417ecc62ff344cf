"""Jobs with code from outside, for `probes/jobs.py`, and the Python of each release's pages."""

import ast
import re
import shutil
import textwrap
from dataclasses import asdict
from pathlib import Path

from learner.job.algorithms import GAINED, TRAITS, Traits
from tests.releases.job_corpus import FEATURES, experiment
from tests.releases.programs import source_of

MODULES = Path(__file__).parent / "own_code"
BATCH_NORM = {"job.model.name": "models:normalised", "job.model.options": {"width": 5}}
# The traits that the jobs state for the classes in `derived`.
CLASSES = {
    "Renamed": TRAITS["qg-dsgdm"],
    "Fragmentary": TRAITS["dpsgd"],
    "Ranged": TRAITS["dpsgd"],
    "Pruned": TRAITS["dpsgd"],
    "Hooked": TRAITS["dpsgd"],
    "Longer": Traits(),
    "Signed": TRAITS["gt"],
    "Counting": Traits(own_steps=True, robust=False),
}
PRE_AGGREGATORS = {"NNM": {"f": 1}, "ARC": {"f": 1}, "Bucketing": {"s": 2}, "Clipping": {"c": 1.0}}


def write_examples(folder):
    """The modules that the jobs name: ours, and the examples on the page of 10f101a."""
    shutil.copytree(MODULES, folder, dirs_exist_ok=True)
    (folder / "net.py").write_text("from models import with_dropout as build\n")
    page = (source_of("10f101a") / "docs" / "own-code.md").read_text()
    for block in re.findall(r"```python\n(.*?)```", page, re.DOTALL):
        name = re.match(r"# (\w+\.py)", block)
        (folder / (name[1] if name else "my_schedule.py")).write_text(block)


def _algorithm(name, traits, without=()):
    usual = asdict(Traits())
    stated = {k: v for k, v in asdict(traits).items() if v != usual[k] and k not in without}
    mode = {} if traits.sync else {"job.training.mode": "async"}
    return {"job.algorithm.name": name, "job.algorithm.traits": stated, **mode}


def cases():
    found = {}
    for name, traits in TRAITS.items():
        reference, mode = f"derived:{name.replace('-', '_')}", "sync" if traits.sync else "async"
        found[f"cautious {name}, {mode}"] = experiment(_algorithm(reference, traits))
        if name in GAINED:
            first = _algorithm(reference, traits, without=GAINED[name])
            found[f"cautious {name}, first traits"] = experiment(first)
    algorithms = {name: _algorithm(f"derived:{name}", traits) for name, traits in CLASSES.items()}
    algorithms["Lazy"] = {"job.algorithm.name": "my_algorithm:Lazy"}
    for name, algorithm in algorithms.items():
        for feature in ("plain", "async", "topk", "fragments", "slow lines"):
            found[f"{name}, {feature}"] = experiment(algorithm, FEATURES[feature])
        found[f"{name}, int8 with buffers"] = experiment(algorithm, BATCH_NORM, FEATURES["int8"])
    return found | _rules_and_graphs() | _models_and_data()


def _rules_and_graphs():
    found = {"nearest": experiment({"job.robust.rule": "my_rule:nearest"})}
    for name, parameters in PRE_AGGREGATORS.items():
        options = {"name": name, "parameters": parameters}
        found[name] = experiment(
            {"job.robust.rule": "rules:prepared", "job.robust.options": options}
        )
    for graph in ("my_graph:chords", "my_schedule:two_turns"):
        found[graph] = experiment({"job.gossip.topology": graph, "job.partition.parts": 6})
    return found


def _models_and_data():
    found = {"kept buffers": experiment(BATCH_NORM, {"job.model.buffers": "keep"})}
    for algorithm in ("dpsgd", "qg-dsgdm", "gt"):
        for model in ("normalised", "with_dropout", "half_frozen", "tied"):
            changes = {"job.model.name": f"models:{model}", "job.model.options": {}}
            found[f"{model}, {algorithm}"] = experiment(changes, {"job.algorithm.name": algorithm})
    for feature in ("int8", "topk", "fragments", "head", "slow lines"):
        found[f"normalised, {feature}"] = experiment(BATCH_NORM, FEATURES[feature])
    for source in ("points", "points_with_tests", "points_as_dataset"):
        found[source] = experiment({"job.data.source": f"models:{source}"})
    return found


def documented_names(commit):
    """The dotted names of Python that a release's pages and examples import, use or mention."""
    source = source_of(commit)
    pages = [source / "README.md", *source.glob("docs/**/*.md"), *source.glob("examples/**/*.md")]
    texts = [page.read_text() for page in pages if page.name != "architecture.md"]
    programs = [path.read_text() for path in source.glob("examples/**/*.py")]
    names = set()
    for text in texts:
        programs += re.findall(r"```python\n(.*?)```", text, re.DOTALL)
        programs += map(textwrap.dedent, re.findall(r"\n\n((?: {4}.*\n|\n)+)", text))
        programs += re.findall(r"`(from [\w.]+ import \w+)`", text)
        names |= {*re.findall(r"`(learner(?:\.[A-Za-z]\w*){2,})", text)}
    # The callbacks for other libraries take long to import; the tests of scripts use them.
    return {name for name in names.union(*map(_used, programs)) if "GossipCallback" not in name}


def _used(program):
    try:
        nodes = list(ast.walk(ast.parse(program)))
    except SyntaxError:  # an excerpt, or not Python
        return set()
    imported = {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for node in nodes
        if isinstance(node, ast.ImportFrom)
        and re.match(r"(cli|daemon|gossipd|learner|overlay)\b", node.module or "")
        for alias in node.names
    }
    return {*imported.values()} | {
        f"{imported[node.value.id]}.{node.attr}"
        for node in nodes
        if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") in imported
    }
