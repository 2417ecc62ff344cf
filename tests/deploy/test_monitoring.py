"""What deploy/ offers to Prometheus and Grafana fits the metrics that a daemon has."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from daemon.prometheus import FIGURES, PREFIX

ROOT = Path(__file__).parents[2]
ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yml"
NAMES = {PREFIX + figure.name + "_total" * figure.is_counter for figure in FIGURES}


@pytest.fixture
def promtool():
    program = shutil.which("promtool")
    if program is None:
        pytest.skip("needs promtool: apt-get install prometheus")

    def run(*words, **options):
        done = subprocess.run([program, *words], capture_output=True, text=True, **options)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr

    return run


def queries():
    """The expressions of the Grafana dashboard, without its variables."""
    board = json.loads((ROOT / "deploy" / "grafana" / "gossipd.json").read_text())
    found = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    assert len(found) > 10
    return [query.replace("$instance", ".*") for query in found]


def test_alerts_and_panels_ask_for_metrics_that_exist():
    asked = set(re.findall(rf"\b{PREFIX}\w+", "\n".join([ALERTS.read_text(), *queries()])))
    assert asked <= NAMES


def test_the_alerts_fire_when_they_should_and_only_then(promtool):
    promtool("test", "rules", str(Path(__file__).with_name("alerts.yml")))


def test_the_queries_of_the_dashboard_are_valid(promtool, tmp_path):
    rules = [{"record": f"panel:{n}", "expr": query} for n, query in enumerate(queries())]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    promtool("check", "rules", str(file))
