import re
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from daemon.api.prometheus import FIGURES, MAX_REPORTED, render
from daemon.events import EventLog
from daemon.job.state.local_peer import LocalPeer
from overlay.transfer.data_link import Speeds
from overlay.transport.traffic import Traffic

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
    node.local.progress.state, node.local.progress.round = "training", 7
    node.local.progress.round_at = 2e9
    node.local.progress.figures = {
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
    busy.local.progress.figures["reported"] = {f"f{n}": 1.0 for n in range(1000)}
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
