"""Attackers in the laboratory: what honest peers receive, and how well they train."""

import dataclasses
import math

import pytest
import torch

from learner.attacks.attack import Knowledge
from learner.attacks.build import build as build_attack
from learner.data import dataset as data
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.lab.conditions import Conditions
from learner.lab.experiment import load, outcomes, specs
from learner.lab.liars import Inboxes, Liars, with_flipped_labels
from learner.lab.run import build, measure, peer_samples, run
from learner.lab.weights import NoMixing, Round, Weights
from learner.schema import SchemaError
from learner.training import assembly

STARTS = [4.0, -1.0, 7.0, 2.5, 3.0, 11.0, -6.0]
HUGE = "InnerProductManipulation:tau=1e39"  # overflows float32: infinity, and NaN for 0


def plain(own, inbox, liars):
    """The weighted sum of the messages (weight, vector); the own weight is 1 minus the others."""
    return own * (1 - sum(w for w, _ in inbox)) + sum(w * x for w, x in inbox)


def nna(own, inbox, liars):
    near = sorted(inbox, key=lambda pair: float((pair[1] - own).norm()))
    return plain(own, near[: max(0, len(inbox) - liars)], liars)


def played(job, liars, rounds, mixing):
    """A consensus job computed directly, float64 [n, 1]; attackers mix like honest peers."""
    count = job.partition.parts
    added = liars.each
    w = Weights(job, count, seed=str(job.seed), extra_neighbours=added).at(1)
    attack = build_attack(liars.attack, {})
    honest = [peer for peer in range(count) if peer not in liars.peers]
    x = torch.tensor(job.model.options["start"], dtype=torch.float64)[:, None]
    for _ in range(rounds):
        lie = attack(x[honest].float()).double()
        after = []
        for peer in range(count):
            attacked = peer in honest
            inbox = [
                (weight, lie if attacked and other in liars.peers else x[other])
                for other, weight in w.rows[peer].items()
            ]
            if attacked:
                inbox += [(1 / (1 + len(w.rows[peer]) + added), lie)] * added
            after.append(mixing(x[peer], inbox, job.robust.liars))
        x = torch.stack(after)
    return x


@pytest.mark.parametrize("topology", ["ring", "complete", "star"])
@pytest.mark.parametrize("robust", [{}, {"liars": 2}])
@pytest.mark.parametrize("who", [{"each": 2}, {"peers": (1, 4)}, {"each": 1, "peers": (3,)}])
def test_rounds_with_attackers_equal_a_direct_computation(make_values, topology, robust, who):
    job = make_values(STARTS, topology=topology, rounds=4, robust=robust)
    liars = Liars("SignFlipping", **who)
    outcome = run(job, liars=liars)
    expected = played(job, liars, 4, nna if robust else plain)
    torch.testing.assert_close(outcome.models.double(), expected, rtol=1e-4, atol=1e-4)


DIGITS = {
    "model": {"name": "linear"}, "data": {"source": "digits"}, "algorithm": {"name": "dpsgd"},
    "partition": {"parts": 7}, "optimizer": {"lr": 0.1, "momentum": 0.0},
    "training": {"rounds": 6, "local_steps": 8, "batch_size": 32, "evaluate_every": 6},
    "gossip": {"topology": "complete"},
}  # fmt: skip


def digits(**robust):
    return job_from_table({**DIGITS, "robust": robust}, source="test")


@pytest.mark.parametrize("who", [{"each": 3}, {"peers": (0, 4)}])
def test_sign_flipping_breaks_the_plain_mean_and_not_a_robust_rule(who):
    liars = Liars("SignFlipping:scale=3", **who)
    attacked_mean = run(digits(), liars=liars)
    robust = run(digits(liars=3), liars=liars)
    assert attacked_mean.accuracy < 0.3
    assert robust.accuracy > 0.7
    honest = run(digits())
    assert robust.accuracy > honest.accuracy - 0.1


@pytest.mark.parametrize("attack", ["ALittleIsEnough", "Dissensus", "Spectral", "Gaussian:sigma=9"])
@pytest.mark.parametrize("rule", ["clipped-gossip", "clipped-sum", "ios", "median"])
def test_robust_rules_train_under_other_attacks(attack, rule):
    job = digits(liars=1, rule=rule)
    outcome = run(job, liars=Liars(attack, each=1))
    assert outcome.accuracy > 0.6
    assert not outcome.error


def test_only_honest_peers_are_measured(make_job):
    job = make_job(gossip={"topology": "complete"}, robust={"liars": 2})
    seen = run(job, liars=Liars("SignFlipping", peers=(4, 1))).rounds[-1]
    assert seen.peers == [0, 2, 3, 5]
    assert [len(part) for part in (seen.accuracy, seen.test_loss, seen.loss)] == [4, 4, 4]
    peers = build(job, liars=Liars("SignFlipping", peers=(4, 1)))
    peers.peer_batches[0].trainer.put(
        torch.arange(6.0)[:, None].expand(6, peers.x.shape[1]).clone()
    )
    x = torch.tensor([0.0, 2, 3, 5])
    expected = math.sqrt(float((x - x.mean()).square().mean())) / float(x.mean())
    assert measure(peers).distance == pytest.approx(expected, rel=1e-5)
    added = run(job, liars=Liars("SignFlipping", each=2)).rounds[-1]
    assert added.peers == list(range(6))


def test_absent_peers_neither_attack_nor_are_attacked(make_job):
    job = make_job(gossip={"topology": "complete"}, robust={"liars": 1})
    liars = Liars("SignFlipping:scale=50", peers=(1, 3))
    peers = build(job, liars=liars, conditions=Conditions(absent=(0, 1)))
    seen = peers._inboxes.of(
        torch.ones(6, 2), peers._weights.at(1), peers._weights.at(1), 1, peers.present
    )
    assert sorted(seen) == [2, 3, 4, 5]
    for peer in (2, 4, 5):
        received, weights = seen[peer]
        assert sorted(received[:, 0].tolist()) == [-50, 1, 1]
        assert weights == [0.25] * 3
    assert seen[3][0].tolist() == [[1, 1]] * 3  # attackers get the true messages
    peers.step()
    assert measure(peers).peers == [2, 4, 5]


def test_forged_messages_can_be_lost_too():
    inboxes = Inboxes(Liars("SignFlipping", peers=(2,)), 3)
    clean = Round([{1: 0.3, 2: 0.3}, {0: 0.3, 2: 0.3}, {0: 0.3, 1: 0.3}], [0.4] * 3)
    here = clean.without({(0, 2)})
    found = inboxes.of(torch.tensor([[1.0], [3.0], [50.0]]), clean, here, 1, [0, 1, 2])
    assert (found[0][0].tolist(), found[0][1]) == ([[3]], [0.3])
    assert (found[1][0].tolist(), found[1][1]) == ([[1], [-2]], [0.3, 0.3])
    assert found[2][0].tolist() == [[1], [3]]


class Recording:
    """An attack that sends 0 to all and stores the knowledge that it gets."""

    varies = True

    def __init__(self):
        self.calls: list[Knowledge] = []

    def forge(self, known):
        self.calls.append(known)
        return torch.zeros(len(known.victims), known.honest.shape[1])


def test_an_attacker_knows_all_honest_messages_and_its_victims_weights(monkeypatch):
    attack = Recording()
    monkeypatch.setattr(Liars, "build_attack", lambda self: attack)
    inboxes = Inboxes(Liars("SignFlipping", each=2, peers=(2,)), 4)
    # A path 0 – 1 – 2 – 3 with two attackers added to each honest peer.
    rows = [{1: 0.2}, {0: 0.2, 2: 0.2}, {1: 0.2, 3: 0.2}, {2: 0.25}]
    path = Round(rows, [1 - sum(row.values()) for row in rows])
    inboxes.of(torch.tensor([[1.0], [2], [30], [4]]), path, path, 9, [0, 1, 2, 3])
    first, second, third = attack.calls
    assert [known.attacker for known in attack.calls] == [-1, -2, 2]
    assert {known.round for known in attack.calls} == {9}
    assert all(known.honest.tolist() == [[1], [2], [4]] for known in attack.calls)
    assert (first.victims, second.victims, third.victims) == ((0, 1, 2), (0, 1, 2), (1, 2))
    lying = torch.tensor([2 / 4, 2 / 5 + 0.2, 2 / 4 + 0.25])
    w = torch.tensor([[0.3, 0.2, 0], [0.2, 0.2, 0], [0, 0, 0.25]])
    torch.testing.assert_close(first.attacker_weight, lying)
    torch.testing.assert_close(first.weights, w)
    torch.testing.assert_close(third.attacker_weight, lying[1:])
    torch.testing.assert_close(third.weights, w[1:])
    torch.testing.assert_close(first.weights.sum(1) + first.attacker_weight, torch.ones(3))


@pytest.mark.parametrize(("attack", "different"), [("Gaussian", 2), ("SignFlipping", 1)])
def test_only_random_attacks_differ_between_attackers(attack, different):
    pair = Round([{1: 0.25}, {0: 0.25}], [0.75] * 2)
    inboxes = Inboxes(Liars(attack, each=2), 2)
    received, _ = inboxes.of(torch.ones(2, 3), pair, pair, 1, [0, 1])[0]
    assert len(torch.unique(received[1:], dim=0)) == different


@pytest.mark.parametrize("who", [{"each": 1}, {"peers": (2,)}])
def test_dissensus_with_epsilon_one_stops_the_plain_mean(make_values, who):
    job = make_values(STARTS, rounds=3)
    models = run(job, liars=Liars("Dissensus:epsilon=1", **who)).models
    frozen = torch.tensor(STARTS)[:, None]
    attacked = build(job)._weights.links(2) if "peers" in who else list(range(7))
    torch.testing.assert_close(models[attacked], frozen[attacked], rtol=1e-4, atol=1e-4)


@pytest.mark.parametrize("attack", ["Inf", HUGE])
def test_forged_messages_with_infinity_only_lose_their_weight(make_values, attack):
    job = make_values(STARTS, rounds=3)
    outcome = run(job, liars=Liars(attack, each=1))
    w = Weights(job, 7, seed=str(job.seed), extra_neighbours=1).at(1).matrix
    expected = torch.tensor(STARTS)[:, None]
    for _ in range(3):
        expected = w @ expected
    torch.testing.assert_close(outcome.models, expected)
    robust = make_values(STARTS, rounds=3, topology="complete", robust={"liars": 1})
    assert bool(torch.isfinite(run(robust, liars=Liars(attack, peers=(3,))).models).all())


@pytest.mark.parametrize("attack", ["SignFlipping", "Gaussian:sigma=3", "Equivocation"])
def test_the_same_seed_gives_the_same_results(make_job, attack):
    job = make_job(gossip={"topology": "complete"}, robust={"liars": 1, "rule": "clipped-gossip"})
    liars = Liars(attack, each=1, peers=(2,))
    one, other = run(job, liars=liars), run(job, liars=liars)
    assert torch.equal(one.models, other.models)
    assert one.rounds == other.rounds
    another = run(dataclasses.replace(job, seed=2), liars=liars)
    assert not torch.equal(another.models, one.models)


@pytest.mark.parametrize("liars", [Liars(), Liars("SignFlipping"), Liars(each=3, peers=(1,))])
def test_without_attackers_the_results_do_not_change(make_job, liars):
    job = make_job()
    outcome = run(job, liars=liars)
    assert not liars.active
    assert outcome.rounds[-1].peers == list(range(6))
    assert torch.equal(outcome.models, run(job).models)


@pytest.mark.parametrize("kind", ["local", "centralized"])
def test_runs_without_neighbours_have_no_attackers(make_job, kind):
    job = make_job()
    attacked = run(job, kind=kind, liars=Liars("SignFlipping:scale=9", peers=(1,)))
    assert torch.equal(attacked.models, run(job, kind=kind).models)


def test_the_plain_mean_applied_per_peer_equals_w_times_x(make_job):
    job = make_job(gossip={"topology": "complete"})
    by_rows = run(job, liars=Liars("LabelFlipping", peers=(5,)))
    dataset = data.load(job.data, "", "", job.seed)
    parts = peer_samples(job, dataset)
    flipped, parts = with_flipped_labels(dataset, parts, [5])
    alone = [assembly.one_peer_on(job, flipped.only(part), peer) for peer, part in enumerate(parts)]
    w = Weights(job, 6).at(1).matrix
    for _ in range(job.training.rounds):
        for trainer in alone:
            trainer.run(2)
        mixed = w @ torch.cat([trainer.x for trainer in alone])
        for row, trainer in zip(mixed, alone, strict=True):
            trainer.put(row[None])
    torch.testing.assert_close(by_rows.models, mixed, rtol=1e-5, atol=1e-6)


def test_only_the_attackers_samples_have_flipped_labels(few_samples):
    before = few_samples.y_train.clone()
    parts = [torch.arange(0, 30), torch.arange(20, 50), torch.tensor([5, 60, 61])]
    found, places = with_flipped_labels(few_samples, parts, (2, 1, 2))
    assert torch.equal(few_samples.y_train, before)
    assert torch.equal(found.y_train[:66], before)
    assert torch.equal(places[0], parts[0])
    for liar in (1, 2):
        assert torch.equal(found.x_train[places[liar]], few_samples.x_train[parts[liar]])
        assert torch.equal(found.y_train[places[liar]], 2 - before[parts[liar]])
    assert torch.equal(found.y_test, few_samples.y_test)
    assert torch.equal(found.x_train[places[0]], few_samples.x_train[:30])
    assert [len(part) for part in parts] == [30, 30, 3]


def test_only_the_attacker_trains_on_flipped_labels(make_job):
    job = make_job()
    liars = Liars("LabelFlipping", peers=(3,))
    dataset = data.load(job.data, "", "", job.seed)
    parts = peer_samples(job, dataset)
    peers = build(job, liars=liars)
    peers._weights = NoMixing(6)
    peers.step()
    flipped = dataclasses.replace(dataset, y_train=1 - dataset.y_train)
    for peer, part in enumerate(parts):
        taught = flipped if peer == 3 else dataset
        alone = assembly.one_peer_on(job, taught.only(part), peer)
        alone.run(2)
        torch.testing.assert_close(peers.x[peer], alone.x[0], rtol=1e-5, atol=1e-6)


EDGES = {"topology": "static", "edges": ["0 1 0.3", "1 2 0.3", "2 3 0.3", "3 4 0.3", "4 5 0.3"]}


@pytest.mark.parametrize(
    ("changes", "liars", "how", "complaint"),
    [
        (
            {"training": {"mode": "async"}}, Liars("SignFlipping", each=1), {},
            "job without weighting by quality, and one of the algorithms consensus,",
        ),
        ({"algorithm": "sgp"}, Liars("SignFlipping", peers=(1,)), {}, "leave [liars] out"),
        ({"algorithm": "gossip-learning"}, Liars("SignFlipping", each=1), {}, "leave [liars] out"),
        ({}, Liars("LabelFlipping", each=1), {}, "list peers of the graph in liars.peers"),
        ({}, Liars("SignFlipping", peers=(1, 6, -1)), {}, "[-1, 6] are not peers; there are 0 … 5"),
        ({}, Liars("SignFlipping", peers=tuple(range(6))), {}, "leave some honest"),
        ({}, Liars("SignFlipping", each=1), {"kind": "federated"}, "has no neighbours that lie"),
        ({}, Liars("SignFliping", each=1), {}, "liars.attack: there is no 'SignFliping'"),
        ({}, Liars("SignFlipping:scale", each=1), {}, "liars.attack: 'scale' is no parameter"),
        ({}, Liars("SignFlipping", {"tau": 1.0}, each=1), {}, "no parameter 'tau'"),
    ],
)  # fmt: skip
def test_impossible_attackers_are_refused_with_the_reason(make_job, changes, liars, how, complaint):
    with pytest.raises(LearnerError) as caught:
        build(make_job(**changes), liars=liars, **how)
    assert caught.value.kind == "job"
    assert complaint in str(caught.value)


@pytest.mark.parametrize("gossip", [EDGES, {"topology": "exponential"}])
def test_attackers_cannot_be_added_to_a_graph_with_its_own_weights(make_job, gossip):
    weights = Weights(make_job(gossip=gossip), 6, extra_neighbours=1)
    with pytest.raises(LearnerError, match=r"has its own weights.*\(liars.peers\)") as caught:
        weights.at(1)
    assert caught.value.kind == "job"


def test_a_run_with_added_attackers_and_explicit_weights_is_refused(make_job):
    with pytest.raises(LearnerError, match="has its own weights"):
        run(make_job(gossip=EDGES), liars=Liars("SignFlipping", each=1))


def test_weighting_by_quality_excludes_attackers(make_job):
    job = make_job(algorithm={"name": "dpsgd", "weighting": "quality"})
    with pytest.raises(LearnerError, match="liars need"):
        build(job, liars=Liars("SignFlipping", peers=(4,)))


def test_explicit_weights_allow_attackers_in_the_graph(make_job):
    outcome = run(make_job(gossip=EDGES), liars=Liars("SignFlipping", peers=(2,)))
    assert outcome.rounds[-1].peers == [0, 1, 3, 4, 5]


@pytest.mark.parametrize("algorithm", ["gt", "gtadam", "d2"])
def test_gradient_tracking_can_be_run_with_attackers(make_job, algorithm):
    job = make_job(algorithm=algorithm, optimizer={"lr": 0.01})
    honest, attacked = run(job), run(job, liars=Liars("ALittleIsEnough", each=1))
    assert not torch.equal(honest.models, attacked.models)


@pytest.mark.parametrize("added", [1, 2, 5])
@pytest.mark.parametrize("mixing", ["metropolis", "uniform"])
@pytest.mark.parametrize("topology", ["ring", "complete", "star", "torus", "expander"])
def test_the_weight_of_added_attackers_is_part_of_the_own_weight(make_job, topology, mixing, added):
    job = make_job(gossip={"topology": topology, "mixing": mixing, "degree": 4})
    plain_weights, made = Weights(job, 9).at(1), Weights(job, 9, extra_neighbours=added).at(1)
    degrees = [len(row) for row in plain_weights.rows]
    for peer, row in enumerate(made.rows):
        assert row.keys() == plain_weights.rows[peer].keys()
        assert math.fsum([made.own[peer], *row.values()]) == pytest.approx(1, abs=1e-12)
        for other, weight in row.items():
            largest = max(degrees[peer], degrees[other] if mixing == "metropolis" else 0)
            assert weight == pytest.approx(1 / (1 + largest + added))
        lying = added / (1 + degrees[peer] + added)
        # After subtracting the attackers' weights, the own weight is at least that of one attacker.
        left = made.own[peer] - lying
        assert left >= 1 / (1 + degrees[peer] + added) - 1e-12
        if len(set(degrees)) == 1 or mixing == "uniform":
            assert left == pytest.approx(1 / (1 + degrees[peer] + added))


def test_an_experiment_varies_attacks_and_rules(tmp_path):
    path = tmp_path / "experiment.toml"
    path.write_text(
        'seeds = [1, 2]\n[job]\nalgorithm = "dpsgd"\n[job.model]\nname = "linear"\n[job.data]\n'
        'source = "two-moons"\noptions = {samples = 120}\n[job.partition]\nparts = 5\n'
        "[job.training]\nrounds = 2\nlocal_steps = 2\nbatch_size = 8\n"
        '[job.gossip]\ntopology = "complete"\n[job.robust]\nliars = 1\n[liars]\npeers = [4]\n'
        'parameters = {scale = 3}\n[grid]\n"liars.attack" = ["none", "SignFlipping", "Spectral"]\n'
        '"robust.rule" = ["nna", "median"]\n'
    )
    todo = specs(load(path), source=str(path))
    assert len(todo) == 3 * 2 * 2
    seen = {(spec.liars.attack, spec.job.robust.rule, spec.job.seed) for spec in todo}
    assert len(seen) == 12
    assert {spec.liars.peers for spec in todo} == {(4,)}
    assert todo[2].liars.parameters == {"scale": 3}
    assert todo[2].job.robust.liars == 1
    ends = [outcome for _, outcome in outcomes(todo, workers=1)]
    assert [len(o.rounds[-1].peers) for o in ends] == [5] * 4 + [4] * 8
    # No attack, and flipped signs: all results differ.
    assert len({outcome.models.numpy().tobytes() for outcome in ends[:8]}) == 8
    labels = [spec.label for spec in todo[::2]]
    assert labels[:3] == ["none, nna", "none, median", "SignFlipping, nna"]


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("[liars]\natack = 'Inf'", "liars.atack: unknown key (did you mean 'attack'"),
        ("[liars]\neach = -1", "liars.each: must be at least 0"),
        ('[grid]\n"liars.eech" = [1]', "eech: unknown key (did you mean 'each'"),
        ('[grid]\n"liars.each" = [-1]', "each: must be at least 0"),
    ],
)
def test_a_mistake_in_the_table_liars_is_reported(tmp_path, text, complaint):
    path = tmp_path / "experiment.toml"
    path.write_text(text)
    with pytest.raises(SchemaError) as caught:
        specs(load(path))
    assert complaint in str(caught.value)
