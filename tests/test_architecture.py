"""Which package may import which, and that the daemon never loads torch."""

import ast
import functools
import json
import re
import subprocess
import sys
from pathlib import Path

import networkx
import pytest

pytestmark = pytest.mark.gate

ROOT = Path(__file__).parents[1]
CORE = ("cli", "daemon", "gossipd", "overlay", "learner")
STUDY = "gossipd_study"
ROOMS = (*CORE, STUDY)
# The only modules of the core that name the study's modules, to find them.
SEAMS = ("cli/subjects.py", "daemon/application.py", "gossipd/launch.py", "learner/study.py")
# The study's parts that may load numpy and PyTorch.
STUDY_IN_LEARNER = ("drafts", "learner_commands.py", "results", "statistics", "withholding")
STUDY_IN_PROGRAMS = ("commands", "report")  # only these may import cli
# What the other folders may use of the learner: packages that are free of torch.
LEARNER_CONTRACT = tuple(
    f"learner.{name}"
    for name in (
        "job",
        "metadata",
        "programs",
        "protocol",
        "questions",
        "sandbox",
        "schema",
        "slices",
    )
)
# The laboratory computes its mixing graphs by the overlay's pure functions
# (docs/reference/architecture.md).
MEETING_PLACE = "learner/lab/weights.py"
PURE_GRAPHS = ("overlay.topology", "overlay.wire.entries")
# Decisions without I/O: they run live and in the simulator.
SANS_IO = ("identity", "wire", "topology", "membership", "detection", "machine")
DAEMON_LAYERS = ("api", "results", "job")  # each imports only later ones
FORBIDDEN = {
    # Other people's programs import it, and have modules called `cli` or `learner` themselves.
    "gossipd": ("cli", "daemon", "learner", "overlay", "trio"),
    "overlay": ("cli", "daemon", "learner", "torch", "torchvision"),
    "learner": ("cli", "daemon", "overlay", "trio", "trio_websocket", "hypercorn"),
    "daemon": ("cli", "torch", "torchvision"),
    "cli": ("torch", "torchvision"),
}


@functools.cache
def imports(path: Path) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            found |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    return found


@pytest.mark.parametrize("room", CORE)
def test_a_room_imports_only_what_lies_below_it(room):
    offences = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in sorted((ROOT / room).rglob("*.py"))
        for name in sorted(imports(path))
        if name.split(".")[0] in (*FORBIDDEN[room], STUDY)
        and not (path == ROOT / MEETING_PLACE and name.startswith(PURE_GRAPHS))
    ]
    assert offences == []


@pytest.mark.parametrize("room", ["cli", "daemon"])
def test_only_the_torch_free_contract_of_the_learner_is_used(room):
    offences = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in sorted((ROOT / room).rglob("*.py"))
        for name in sorted(imports(path))
        if name.startswith("learner.") and not name.startswith(LEARNER_CONTRACT)
    ]
    assert offences == []


def modules_named_in(path: Path, package: str) -> list[str]:
    """The strings of a file that are a dotted name below a package."""
    text = path.read_text()
    return re.findall(rf'"({package}(?:\.\w+)+)[":]', text)


def test_the_core_names_the_study_only_at_its_seams_and_the_daemon_no_command():
    paths = [path for room in CORE for path in sorted((ROOT / room).rglob("*.py"))]
    naming = {path.relative_to(ROOT).as_posix() for path in paths if modules_named_in(path, STUDY)}
    assert naming <= set(SEAMS)
    for path in (ROOT / "daemon").rglob("*.py"):
        assert modules_named_in(path, "cli") == [], path


@pytest.mark.study
def test_each_part_of_the_study_imports_only_what_its_process_may_load():
    of_learner = tuple(f"{STUDY}.{part.removesuffix('.py')}" for part in STUDY_IN_LEARNER)
    offences = []
    for path in sorted((ROOT / STUDY).rglob("*.py")):
        part = path.relative_to(ROOT / STUDY).parts[0]
        for name in sorted(imports(path)):
            package = name.split(".")[0]
            if part in STUDY_IN_LEARNER:
                is_wrong = package in FORBIDDEN["learner"]
            else:
                is_heavy = name.startswith("learner.") and not name.startswith(LEARNER_CONTRACT)
                is_wrong = is_heavy or name.startswith(of_learner) or package == "torch"
                is_wrong |= package == "cli" and part not in STUDY_IN_PROGRAMS
            if is_wrong:
                offences.append(f"{path.relative_to(ROOT)} imports {name}")
    assert offences == []


@pytest.mark.parametrize("package", SANS_IO)
def test_decisions_are_made_without_tasks_and_sockets(package):
    offences = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in sorted((ROOT / "overlay" / package).glob("*.py"))
        for name in sorted(imports(path))
        if name.split(".")[0] in ("trio", "trio_websocket", "socket")
    ]
    assert offences == []


def test_a_job_knows_neither_the_node_nor_other_jobs():
    above = ("daemon.node", "daemon.catalogue", "daemon.api", "daemon.advice")
    offences = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in sorted((ROOT / "daemon" / "job").rglob("*.py"))
        for name in sorted(imports(path))
        if name.startswith(above)
    ]
    assert offences == []


@pytest.mark.parametrize("layer", DAEMON_LAYERS[1:])
def test_a_layer_of_the_daemon_imports_none_above_it(layer):
    above = tuple(f"daemon.{name}" for name in DAEMON_LAYERS[: DAEMON_LAYERS.index(layer)])
    paths = sorted((ROOT / "daemon" / layer).rglob("*.py"))
    offences = [
        f"{path.relative_to(ROOT)} imports {name}"
        for path in paths
        for name in sorted(imports(path))
        if name.startswith(above)
    ]
    assert paths
    assert offences == []


def package_of(module: str, modules: dict[str, Path]) -> str:
    """The package that a module is in; a module at the top of its folder stands for itself."""
    if module in ("daemon.job.life", "daemon.job.members"):  # pure, and below all of daemon.job
        return module
    inner = module.count(".") > 1 and modules[module].name != "__init__.py"
    return module.rpartition(".")[0] if inner else module


def test_packages_import_each_other_in_one_direction_only():
    modules = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for room in ROOMS
        for path in (ROOT / room).rglob("*.py")
    }
    graph = networkx.DiGraph()
    for module, path in modules.items():
        for name in imports(path) & modules.keys():
            if modules[name].name == "__init__.py" and not imports(modules[name]):
                continue  # `from package import module` names the module as well
            graph.add_edge(package_of(module, modules), package_of(name, modules))
    graph.remove_edges_from(list(networkx.selfloop_edges(graph)))
    circles = [sorted(one) for one in networkx.strongly_connected_components(graph) if len(one) > 1]
    assert circles == []


def loaded_by(statement: str) -> set[str]:
    code = f"{statement}\nimport sys, json; print(json.dumps(sorted(sys.modules)))"
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60
    )
    return set(json.loads(done.stdout.splitlines()[-1]))


def test_the_daemon_process_imports_neither_torch_nor_numpy():
    heavy = ("torch", "torchvision", "numpy", "networkx")
    modules = loaded_by(
        "import cli.gossipd, daemon.main, daemon.api.methods as api; api.declared()"
    )
    assert not {name for name in modules if name.split(".")[0] in heavy}


@pytest.mark.study
def test_a_daemon_loads_only_what_it_uses():
    modules = loaded_by("import daemon.main, gossipd_study.application")
    unused = (
        *("gossipd_study.api", "gossipd_study.home", "gossipd_study.answer"),
        *("gossipd_study.page.app", "gossipd_study.totals.study_run"),
        *("daemon.job.training.run", "daemon.job.exchange.gossip.rounds"),  # until there is a job
        *(
            "asyncio",
            "http.server",
            "logging.config",
            "multiprocessing",
            "prometheus_client",
            "tarfile",
        ),
    )
    assert sorted(modules.intersection(unused)) == []


def test_the_package_for_scripts_needs_nothing_but_python():
    """Scripts have environments of their own, into which its folder can be copied."""
    others = loaded_by("import gossipd") - loaded_by("pass")
    names = {name.partition(".")[0] for name in others}
    assert names - sys.stdlib_module_names == {"gossipd"}


def test_gossipctl_imports_neither_trio_nor_torch():
    modules = loaded_by("import cli.gossipctl, gossipd.events; cli.gossipctl.parser()")
    assert not {name for name in modules if name.split(".")[0] in ("trio", "torch", "numpy")}


def test_every_module_opens_by_saying_what_it_is_for():
    silent = [
        str(path.relative_to(ROOT))
        for room in (*ROOMS, "benchmarks")
        for path in sorted((ROOT / room).rglob("*.py"))
        if not ast.get_docstring(ast.parse(path.read_text()))
    ]
    assert silent == []
