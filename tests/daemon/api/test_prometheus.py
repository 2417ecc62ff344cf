import json
import re
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from daemon.events import EventLog
from daemon.job.life import State, Status
from daemon.job.state.local_peer import LocalPeer
from daemon.prometheus import FIGURES, MAX_REPORTED, render
from overlay.transfer.data_link import Speeds
from overlay.transport.traffic import Traffic
from tests.releases.programs import COMMITS, TODAY, source_of

SAMPLE = re.compile(r"(gossipd|process)_[a-z_]+(\{([a-z]+=\"[^\"]+\",?)+\})? \S+")


def link(round_trip_s, received):
    speeds = Speeds(received=received)
    return SimpleNamespace(round_trip_s=lambda: round_trip_s, speeds=speeds)


@pytest.fixture
def node(tmp_path):
    overlay = SimpleNamespace(
        members=SimpleNamespace(live=lambda: [1, 2, 3]),
        links={"a": link(0.02, 1e6), "b": link(0.5, None), "c": link(None, 2e6)},
        traffic=lambda: Traffic(1, 2, 3, 4),
    )
    local = LocalPeer(overlay, None, EventLog(), None, None)
    return SimpleNamespace(
        overlay=overlay,
        local=local,
        catalogue=SimpleNamespace(first=SimpleNamespace(local=local), trained=list),
        signer=SimpleNamespace(certified=SimpleNamespace(expires_at=2e9)),
        config=SimpleNamespace(data_dir=tmp_path),
    )


@pytest.fixture
def busy(node):
    """A node that knows every figure."""
    node.local.progress.status = Status(State.TRAINING)
    node.local.progress.position.round = 7
    node.local.progress.round_at = 2e9
    node.local.progress.results.metrics = {
        "loss": 0.5, "accuracy_before": 0.8, "accuracy_after": 0.9, "consensus_distance": 1e-9,
        "round_s": 0.5, "wait_s": 0.1, "mixed": 3, "reported": {"perplexity": 12.0},
    }  # fmt: skip
    for peer in "ab":
        node.local.trust.refuse(peer * 52, "layout")
    return node


def samples(text):
    lines = [line for line in text.splitlines() if not line.startswith("#")]
    assert all(SAMPLE.fullmatch(line) for line in lines)
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines)}


def test_the_figures_come_from_the_overlay_and_the_training(busy):
    found = samples(render(busy))
    assert found["gossipd_members"] == 3
    assert found["gossipd_neighbours"] == 3
    assert found["gossipd_round"] == 7
    assert found["gossipd_training"] == found["gossipd_training_expected"] == 1
    assert found["gossipd_training_loss"] == 0.5
    assert found['gossipd_accuracy_ratio{averaging="after"}'] == 0.9
    assert found['gossipd_sent_bytes_total{link="control"}'] == 1
    assert found['gossipd_received_bytes_total{link="data"}'] == 4
    assert found["gossipd_slowest_round_trip_seconds"] == 0.5
    assert found["gossipd_slowest_received_bytes_per_second"] == 1e6
    assert found["gossipd_certificate_expiry_timestamp_seconds"] == 2e9
    assert found["process_resident_memory_bytes"] > 1e6


def test_refused_models_are_counted_over_all_peers(busy):
    assert samples(render(busy))['gossipd_refused_vectors_total{cause="layout"}'] == 2


def test_the_names_of_the_first_release_are_served_as_well(busy):
    found = samples(render(busy))
    assert found["gossipd_links"] == 3
    assert found["gossipd_train_loss"] == 0.5
    assert found["gossipd_accuracy_before_mixing"] == 0.8
    assert found["gossipd_accuracy_after_mixing"] == 0.9
    assert found["gossipd_consensus_distance"] == 1e-9
    assert [found[f"gossipd_{name}_bytes_total"] for name in (
        "control_sent", "control_received", "data_sent", "data_received"
    )] == [1, 2, 3, 4]  # fmt: skip
    assert found[f'gossipd_vectors_refused_total{{cause="layout",peer="{"a" * 52}"}}'] == 1


def test_a_script_cannot_make_any_number_of_series(busy):
    busy.local.progress.results.metrics["reported"] = {f"f{n}": 1.0 for n in range(1000)}
    assert render(busy).count("gossipd_reported{") == MAX_REPORTED


def test_unknown_figures_have_a_name_but_no_value(node):
    text = render(node)
    assert "# TYPE gossipd_training_loss gauge" in text
    found = samples(text)
    assert "gossipd_training_loss" not in found
    assert "gossipd_slowest_sent_bytes_per_second" not in found
    assert found["gossipd_training"] == 0


def test_names_and_help_follow_the_conventions(busy):
    text = render(busy)
    assert all(f"\n# HELP gossipd_{figure.name}" in f"\n{text}" for figure in FIGURES)
    if promtool := shutil.which("promtool"):
        done = subprocess.run(
            [promtool, "check", "metrics"], input=text, capture_output=True, text=True
        )
        assert (done.returncode, done.stdout + done.stderr) == (0, "")


NOW_S = 7200  # since the start of the process
# State and end of the last round, of the first job and of an added one; whether a job is late.
TWO_JOBS = [
    (("training", NOW_S), ("finished", 60), False),
    (("training", NOW_S), ("paused", 60), False),
    (("finished", 60), ("training", NOW_S), False),
    (("stopped", None), ("training", NOW_S), False),
    (("finished", 60), ("finished", 60), False),
    (("training", 60), ("finished", 60), True),
    (("waiting", None), ("finished", 60), True),
    (("finished", 60), ("training", 60), True),
]


def with_two_jobs(node, *jobs):
    added = LocalPeer(node.overlay, None, EventLog(), None, None)
    node.catalogue.trained = lambda: [SimpleNamespace(id="2", name="second", local=added)]
    for local, (state, round_at) in zip((node.local, added), jobs, strict=True):
        local.progress.status = Status(State(state))
        local.progress.round_at = round_at
    return dict(line.rsplit(" ", 1) for line in render(node).splitlines() if line[0] != "#")


def test_a_resting_job_keeps_its_series_and_has_its_time_when_all_rest(node):
    name = 'gossipd_last_round_timestamp_seconds{job_name="second"}'
    assert with_two_jobs(node, ("training", 90), ("finished", 60))[name] == "NaN"
    assert with_two_jobs(node, ("finished", 90), ("finished", 60))[name] == "60.0"


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")
@pytest.mark.parametrize("commit", [*COMMITS[COMMITS.index("0396abb") :], TODAY])
def test_the_alert_of_each_release_fires_only_if_a_job_is_late(node, tmp_path, commit):
    tests = []
    for *jobs, is_late in TWO_JOBS:
        found = with_two_jobs(node, *jobs) | {"process_start_time_seconds": "0"}
        series = [{"series": name, "values": f"{value} " * 121} for name, value in found.items()]
        firing = 'count(ALERTS{alertname="GossipdNoRound", alertstate="firing"}) > bool 0'
        check = {"expr": firing, "eval_time": "2h", "exp_samples": [{"value": 1}] * is_late}
        tests.append({"interval": "1m", "input_series": series, "promql_expr_test": [check]})
    rules = source_of(commit) / "deploy" / "prometheus" / "alerts.yml"
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
