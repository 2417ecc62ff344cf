"""The learner's threads share each pass over a large model, and their number changes no bit."""

import threading

import pytest
import torch

from learner.aggregation.mean import exact_sum, finite_rows, norm_of
from learner.aggregation.pieces import PIECE_VALUES, map_pieces
from learner.algorithms.scaffold_state import OwnState
from learner.exchange.rounds.peer import GossipExchange
from learner.exchange.wire_format import WireFormat
from learner.job.reading import job_from_table
from learner.kernels.blocks import BLOCK_VALUES, CHUNK_VALUES, Blocks
from learner.kernels.threads import in_threads, one_thread
from learner.lab import build
from learner.lab.run import torch_threads
from learner.protocol.rounds import Mix, RunLocal
from learner.session.local_model import take_steps
from learner.training.trainer import Trainer

LONG = 2 * CHUNK_VALUES + 77


def is_in_worker():
    return threading.current_thread() is not threading.main_thread()


@pytest.mark.parametrize(
    ("size", "peers", "length", "uses_workers"),
    [
        (CHUNK_VALUES, 1, PIECE_VALUES, False),
        (LONG, 2, PIECE_VALUES, False),
        (LONG, 1, BLOCK_VALUES, True),
    ],
)
def test_only_one_peers_long_vector_is_shared_among_threads(size, peers, length, uses_workers):
    with torch_threads(3):
        results = map_pieces(lambda part: (part, is_in_worker()), size, peers=peers)
    parts = [slice(start, min(size, start + length)) for start in range(0, size, length)]
    assert results == [(part, uses_workers) for part in parts]


def test_the_blocks_of_many_short_messages_are_shared_among_threads():
    blocks = Blocks([3 * BLOCK_VALUES])
    with torch_threads(3):
        assert not any(blocks.map(lambda _: is_in_worker()))
        assert all(blocks.map(lambda _: is_in_worker(), vectors=32))


def test_workers_start_no_threads_and_an_error_leaves_the_number_of_threads():
    counts = []
    with torch_threads(3):
        assert in_threads(lambda _: torch.get_num_threads(), range(4)) == [1] * 4
        with pytest.raises(ZeroDivisionError):
            in_threads(lambda number: 1 / number, range(4))
        later = threading.Thread(target=lambda: counts.append(torch.get_num_threads()))
        later.start()
        later.join()
        assert [torch.get_num_threads(), *counts] == [3, 3]


def test_norms_sums_and_checks_cover_every_chunk():
    values = torch.randn(1, LONG, generator=torch.Generator().manual_seed(0))
    values[0, -1] = 1000
    with torch_threads(3):
        assert float(norm_of(values, LONG)) == pytest.approx(float(values.double().norm()), 1e-5)
        assert exact_sum(values[0]) == pytest.approx(float(values.double().sum()))
        assert finite_rows(values) == [True]
        values[0, -1] = torch.inf
        assert finite_rows(values) == [False]
    assert norm_of(values, 0).tolist() == [[0]]


def test_int8_rounds_each_chunk_with_its_own_noise_in_any_number_of_threads():
    chunk = torch.randn(1, CHUNK_VALUES, generator=torch.Generator().manual_seed(0))
    message = chunk.repeat(1, 2)
    wire = WireFormat.of_model("int8", 2 * CHUNK_VALUES, exact=0, seed=1)
    with torch_threads(3):
        payload = wire.encode(message, part=0, round=1)
    with one_thread():
        assert wire.encode(message, part=0, round=1) == payload
    errors = (wire.decode(payload, 1) - message).view(2, -1)
    assert errors.abs().max() < chunk.abs().max() / 127 * 1.01
    assert not errors[0].equal(errors[1])


def compressed_round(peers, round):
    peers.step()


def whole_round(peers, round):
    exchanges = [GossipExchange(peer, part=part) for part, peer in enumerate(peers.peer_batches)]
    command = RunLocal(round)
    messages = [
        exchange.hand_over(take_steps(command, peer, exchange), command, 1)
        for peer, exchange in zip(peers.peer_batches, exchanges, strict=True)
    ]
    for exchange, message in zip(exchanges, reversed(messages), strict=True):
        assert not exchange.apply(Mix.of_whole(round, 0.5, [0.5]), (message,)).rejected


@pytest.mark.parametrize("algorithm", ["scaffold", "dpsgd"])
@pytest.mark.parametrize("run_round", [compressed_round, whole_round])
def test_any_number_of_threads_gives_the_same_bits(monkeypatch, algorithm, run_round):
    # PyTorch's own threads may round the steps differently.
    monkeypatch.setattr(Trainer, "run", one_thread()(Trainer.run))
    monkeypatch.setattr(OwnState, "step_factor_like", lambda *_: torch.tensor([[0.5]]))
    table = {
        "model": {"name": "mlp", "options": {"hidden": [1100, 1100]}},
        "data": {"source": "digits"},
        "algorithm": algorithm,
        "partition": {"parts": 2},
        "training": {"local_steps": 1},
        "plan": {"bits": 3.0},
    }

    def states_with(threads):
        with torch_threads(threads):
            peers = build(job_from_table(table, source="test"))
            for round in (1, 2, 3):
                run_round(peers, round)
        assert peers.x.shape[1] > CHUNK_VALUES
        return [peer.state() for peer in peers.peer_batches]

    torch.testing.assert_close(states_with(2), states_with(1), rtol=0, atol=0)
