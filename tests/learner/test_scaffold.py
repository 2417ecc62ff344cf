"""The algorithm scaffold: its equations, and what it does when peers have no gradient."""

import dataclasses

import numpy
import pytest
import torch
from numpy.linalg import norm

from learner.aggregation.pieces import dense
from learner.algorithms import round_of, scaffold, scaffold_rule
from learner.algorithms.scaffold_gains import Gains
from learner.exchange.wire_format import WireFormat
from learner.job.damping import UNKNOWN
from learner.job.fields import FIELDS
from learner.job.settings import Optimizer
from learner.model.fragments import Fragments
from learner.model.sent_values import SentValues
from tests.learner.quadratics import PATH, PLAIN, Quadratics, begin, play, play_apart

pytestmark = pytest.mark.quick

STEPS = 3


def length(rows):
    return norm(rows, axis=1, keepdims=True)


def reference(gradients, w, x, lr):
    """The equations of docs/programming/algorithms.md. Yields the models after each round."""
    c = capped = lookahead = numpy.zeros_like(x)
    gain = 0
    s = 1
    last_mean = None
    while True:
        y = x
        d = 0
        for step in range(STEPS):
            d = d + gradients(y) / STEPS
            y = y - lr * (gradients(y) + gain * capped) + (lookahead if step == 0 else 0)
        sent = x + lookahead + s * (y - x - lookahead)
        mixed = w @ sent.clip(numpy.minimum(x, y), numpy.maximum(x, y))
        t = d + 0.9 * c
        mean = w @ t
        next_c = 0.9 * c + mean - t
        agreement = (c * next_c).sum(1) / numpy.maximum(norm(c, axis=1), norm(next_c, axis=1)) ** 2
        gain = numpy.minimum(0.7, agreement.clip(0) ** 2)[:, None]
        c = next_c
        capped = numpy.clip(c, -2 * abs(d), 2 * abs(d))

        m = mixed - x
        r = numpy.minimum(1, (length(mean) / numpy.exp(w @ numpy.log(length(t)))) ** 2)
        drift = numpy.minimum(0.5, length(m - lookahead) / s * (1 / r - 1) ** 0.5 / length(mixed))
        if last_mean is not None:
            cosine = (mean * last_mean).sum(1, keepdims=True) / length(mean) / length(last_mean)
            s = numpy.clip(s * numpy.exp(0.3 * (cosine + 0.3 * (1 - 2 * drift))), 0.3, 1)
        last_mean = mean
        lookahead = numpy.minimum(0.8, 1 - s * r) * (1 - 2 * drift) * m * (mean * m < 0)
        x = mixed
        yield x


def peers_of(problem, **options):
    count = len(problem.a)
    return [begin("scaffold", problem.row(at), local_steps=STEPS, **options) for at in range(count)]


def corrections(peers):
    return torch.cat([peer.memory["correction"] for peer in peers]).double()


def play_in_place(algorithm, w, rounds):
    """As `play`, by the verbs that a learner uses."""
    verbs = round_of(algorithm)
    for round in rounds:
        algorithm.trainer.begin(round)
        mixed = w.double() @ dense(verbs.snapshot(round), algorithm.message_values)
        if algorithm.settings.runs_ahead(round):
            verbs.overlap()
        verbs.apply(mixed)
    return algorithm.x


def test_the_work_in_place_has_the_bits_of_local_and_mix_and_leaves_a_saved_state_alone():
    in_place, released = (begin("scaffold", Quadratics.random(5), local_steps=STEPS) for _ in "ab")
    play_in_place(in_place, PATH, range(1, 4))
    released.restore(in_place.state())
    assert torch.equal(
        play_in_place(in_place, PATH, range(4, 8)), play(released, PATH, range(4, 8))
    )


def test_with_a_delay_it_beats_dpsgd_and_resumes_with_the_same_bits():
    problem = Quadratics.random(5)
    plain, corrected, resumed = (
        begin(name, problem, local_steps=5, delay=2, rounds=30)
        for name in ("dpsgd", "scaffold", "scaffold")
    )
    play_in_place(plain, PATH, range(1, 31))
    play_in_place(corrected, PATH, range(1, 28))
    resumed.restore(corrected.state())
    for algorithm in (corrected, resumed):
        play_in_place(algorithm, PATH, range(28, 31))
    assert torch.equal(resumed.x, corrected.x)
    assert (corrected.x - problem.optimum()).norm() < 0.85 * (plain.x - problem.optimum()).norm()


def test_each_tensor_has_the_gain_that_its_last_correction_has_earned():
    last = torch.ones(1, 7)
    following = torch.tensor([[1, 1, 0.5, 0.5, 0.5, -1, 2]])
    gains = Gains([2, 3, 1, 1], peers=1)
    for part in slice(0, 3), slice(3, 7):
        gains.add(gains.compare(part, last[:, part], following[:, part]))
    assert gains.result(0)[0].tolist() == pytest.approx([0.7, 0.25, 0, 0.25])
    assert gains.result(0.5)[0].tolist() == pytest.approx([0.7, 0.5, 0.5, 0.5])


def test_a_derived_class_can_send_a_scalar_of_its_own():
    class Counting(scaffold.Scaffold):
        scalars = ("count", *scaffold.Scaffold.scalars)

        def local(self, round):
            message = super().local(round)
            message[:, self.fragments.values] = 7
            return message

    plain, other = (begin("scaffold", Quadratics.random(5), local_steps=STEPS) for _ in "ab")
    derived = Counting(other.trainer, other.settings)
    assert derived.message_values == plain.message_values + 1
    torch.testing.assert_close(play(derived, PATH, range(1, 4)), play(plain, PATH, range(1, 4)))


@pytest.mark.parametrize(("lr", "is_damped"), [(0.05, False), (1.0, True)])
def test_it_follows_its_equations(monkeypatch, lr, is_damped):
    monkeypatch.setattr("learner.training.local_training.CORRECTION_DTYPE", torch.float32)
    monkeypatch.setattr("learner.aggregation.pieces.PIECE_VALUES", 3)
    problem = Quadratics.random(5)
    optimizer = dataclasses.replace(PLAIN, lr=lr)
    algorithm = begin("scaffold", problem, optimizer=optimizer, local_steps=STEPS)

    def gradients(rows):
        return problem.gradients(torch.from_numpy(rows)).numpy()

    expected = reference(gradients, PATH.numpy(), numpy.zeros((5, 4)), lr)
    for round in range(1, 10):
        models = play(algorithm, PATH, [round])
        torch.testing.assert_close(models, torch.from_numpy(next(expected)), rtol=1e-4, atol=1e-5)
    assert (scaffold.step_factor_of(algorithm).min() < 0.9) == is_damped


@pytest.mark.parametrize(
    "optimizer", [PLAIN, Optimizer(name="adam", lr=0.05, clip_norm=0, schedule="linear")]
)
def test_unequal_peers_come_much_closer_to_the_joint_optimum_than_with_dpsgd(optimizer):
    errors = {"dpsgd": 0.0, "scaffold": 0.0}
    for seed in range(8):
        problem = Quadratics.random(5, seed=seed)
        for name in errors:
            algorithm = begin(name, problem, optimizer=optimizer, local_steps=5, rounds=40)
            models = play(algorithm, torch.full((5, 5), 1 / 5), range(1, 41))
            errors[name] += float((models - problem.optimum()).norm())
    # The gain leaves 0.3 of the drift, and the cap a little more.
    assert errors["scaffold"] < 0.36 * errors["dpsgd"]


@pytest.mark.parametrize("sample", [3, 4])
def test_players_that_circle_do_not_spiral_out(monkeypatch, sample):
    monkeypatch.setattr(scaffold_rule, "SAMPLE_VALUES", sample)
    game = Quadratics.random(3)
    rotation = torch.tensor([[0.3, 2.0], [-2.0, 0.3]])
    game.a[:] = torch.block_diag(rotation, rotation)
    algorithm = begin("scaffold", game, local_steps=STEPS)
    models = play(algorithm, torch.full((3, 3), 1 / 3), range(1, 81))
    assert (models[0] - game.optimum()).norm() < game.optimum().norm()


ALL_THREE = torch.full((3, 3), 1 / 3)
TOO_FAST = dataclasses.replace(PLAIN, lr=1.0)


def play_agreeing(peers, round, agreed):
    for peer in peers:
        peer.trainer.begin(round)
    messages = torch.cat([peer.message(round) for peer in peers])
    for peer in peers:
        scaffold.use_damping(peer, torch.tensor([[agreed]]))
        peer.receive(messages.mean(0, keepdim=True))
    return [float(scaffold.step_factor_of(peer)) for peer in peers]


def test_a_joiner_and_a_peer_without_gradients_take_the_partners_damping(monkeypatch):
    peers = peers_of(Quadratics.random(3))
    monkeypatch.setattr(peers[2].trainer, "take_mean_gradient", lambda: None)
    assert float(scaffold.damping_of(peers[0])) == UNKNOWN
    assert play_agreeing(peers, 1, 0.3) == pytest.approx([0.3] * 3, rel=0.1)
    assert float(scaffold.damping_of(peers[2])) == UNKNOWN


def test_a_partners_infinite_damping_lengthens_no_change():
    peers = peers_of(Quadratics.random(3), optimizer=TOO_FAST)
    play_apart(peers, ALL_THREE, range(1, 9))
    assert scaffold.step_factor_of(peers[0]) < 0.5
    assert play_agreeing(peers, 9, float("inf")) == [1, 1, 1]
    assert all(peer.memory["beta"].isfinite() for peer in peers)


def test_a_missed_exchange_does_not_end_the_damping():
    algorithm = begin("scaffold", Quadratics.random(3), optimizer=TOO_FAST, local_steps=STEPS)
    play(algorithm, ALL_THREE, range(1, 9))
    play(algorithm, torch.eye(3), [9])
    assert (scaffold.step_factor_of(algorithm) == 1).all()
    play(algorithm, ALL_THREE, [10])
    assert (scaffold.step_factor_of(algorithm) < 0.5).all()


def test_a_sample_of_ranges_is_that_of_their_values(monkeypatch):
    monkeypatch.setattr(scaffold_rule, "SAMPLE_VALUES", 4)
    values = torch.arange(20.0)[None]
    assert scaffold_rule.sample_of(values, (slice(2, 5), slice(10, 15))).tolist() == [
        [2, 4, 11, 13]
    ]


def test_a_peer_without_partners_trains_as_it_would_alone():
    problem = Quadratics.random(2)
    models = [
        play(begin(name, problem, local_steps=STEPS), torch.eye(2), range(1, 8))
        for name in ("scaffold", "dpsgd")
    ]
    assert torch.equal(*models)


def test_the_corrections_add_up_to_zero_beside_a_peer_without_gradients(monkeypatch):
    peers = peers_of(Quadratics.random(5))
    monkeypatch.setattr(peers[2].trainer, "take_mean_gradient", lambda: None)
    models = play_apart(peers, PATH, range(1, 9))
    others = corrections(peers[:2] + peers[3:])
    assert others.sum(0).norm() < 0.02 * others.norm()
    assert peers[2].memory == {}
    assert [peer.incomplete_rounds for peer in peers] == [8, 8, 0, 8, 0]  # its partners
    assert (models[2] - models[0]).norm() < (
        models[2] - Quadratics.random(5).row(2).optimum()
    ).norm()


def test_the_others_forget_a_peer_that_has_left():
    problem = Quadratics.random(4)
    peers = peers_of(problem)
    play_apart(peers, torch.full((4, 4), 1 / 4), range(1, 11))
    models = play_apart(peers[:3], torch.full((3, 3), 1 / 3), range(11, 71))
    assert (models - problem.optimum([1, 1, 1, 0])).norm(dim=1).max() < 0.1


@pytest.mark.parametrize(("missed", "is_kept"), [(1, True), (2, False)])
def test_an_old_correction_is_dropped(missed, is_kept):
    algorithm = begin("scaffold", Quadratics.random(5), local_steps=STEPS)
    play(algorithm, PATH, range(1, 4))
    algorithm.trainer.begin(4 + missed)
    algorithm.message(4 + missed)
    assert ("correction" in algorithm.memory) == is_kept


@pytest.mark.parametrize("bad_rounds", [(1,), (4,), (3, 4)])
@pytest.mark.parametrize("count", [2, 5])
def test_the_gradient_of_a_bad_record_reaches_no_correction(bad_rounds, count):
    problem = Quadratics.random(count)
    peers = peers_of(problem, optimizer=dataclasses.replace(PLAIN, name="adam"))
    for round in range(1, 7):
        peers[0].trainer.compute.b = problem.b[:1] * (1e4 if round in bad_rounds else 1)
        play_apart(peers, torch.full((count, count), 1 / count), [round])
        assert corrections(peers).norm() < 30
    assert corrections(peers).norm() > 1


def test_a_new_scale_of_all_gradients_gets_through():
    problem = Quadratics.random(3)
    peers = peers_of(problem, optimizer=dataclasses.replace(PLAIN, name="adam"))
    w = torch.full((3, 3), 1 / 3)
    play_apart(peers, w, range(1, 4))
    for peer in peers:
        peer.trainer.compute.b = peer.trainer.compute.b * 100
    play_apart(peers, w, range(4, 11))
    assert corrections(peers).norm() > 300


@pytest.mark.parametrize("optimizer", [PLAIN, TOO_FAST])
def test_a_round_that_is_resumed_between_two_steps_has_the_same_bits(optimizer):
    problem = Quadratics.random(5)
    straight, resumed = (
        begin("scaffold", problem, optimizer=optimizer, local_steps=STEPS) for _ in range(2)
    )
    play(straight, PATH, range(1, 4))
    states = []
    straight.trainer.between_steps = lambda: states.append(straight.state())
    play(straight, PATH, range(4, 7))
    resumed.restore(states[2])
    assert torch.equal(play(resumed, PATH, range(4, 7)), straight.x)


def test_a_round_that_is_resumed_after_its_steps_is_not_shortened_again():
    problem = Quadratics.random(3)
    straight, resumed = (
        begin("scaffold", problem, optimizer=TOO_FAST, local_steps=STEPS) for _ in range(2)
    )
    play(straight, ALL_THREE, range(1, 9))
    assert (scaffold.step_factor_of(straight) < 0.5).all()
    straight.trainer.begin(9)
    sent = straight.models(straight.message(9))
    resumed.restore(straight.state())
    resumed.trainer.lr_share = 1e-9  # a resumed round takes a further step
    resumed.trainer.begin(9)
    torch.testing.assert_close(resumed.models(resumed.message(9)), sent)


@pytest.mark.parametrize(("wire", "error"), [("fp32", 0), ("bf16", 0.02), ("int8", 0.04)])
def test_gradients_travel_in_8_bits_with_scales_of_their_own(wire, error):
    part = SentValues.packed(Fragments(1, trained=70_001, buffers=3), FIELDS["scaffold"])
    generator = torch.Generator().manual_seed(0)
    messages = torch.randn(2, part.size, generator=generator)
    messages[:, -70_001:] *= 1e-6
    wire_format = WireFormat(wire, part, seed=1)
    payload = wire_format.encode(messages, part=0, round=1)
    errors = (wire_format.decode(payload, 2) - messages).abs()
    assert errors[:, :70_001].max() <= error
    assert not errors[:, 70_001:70_006].any()
    assert errors[:, 70_006:].max() < 4e-8
    assert wire_format.size_bytes < 1.26 * 4 * 70_004
    vector = wire_format.messages(payload, 2)[1]
    pieces = [vector[slice(at, min(part.size, at + 32_768))] for at in range(0, part.size, 32_768)]
    assert torch.equal(torch.cat(pieces), wire_format.decode(payload, 2)[1])
