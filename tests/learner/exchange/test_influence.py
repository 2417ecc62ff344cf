"""What a neighbour's model does to this peer's loss."""

import pytest
import torch

from learner import algorithms
from learner.data.dataset import Dataset
from learner.exchange.influence import Influence
from learner.exchange.rounds.peer import GossipExchange
from learner.job.settings import Algorithm, Data, Gossip, Job, Model, Optimizer, Training
from learner.protocol.messages import HARMS, HELPS, OTHER_CLASSES, UNSURE, Mix, RunLocal
from learner.training import assembly

CLASSES = 4
CENTRES = 2 * torch.eye(CLASSES)
PLAIN = Gossip()


def records(count, seed, labels=lambda y, generator: y):
    """Points around the centre of their class, and their labels."""
    generator = torch.Generator().manual_seed(seed)
    y = torch.randint(CLASSES, (count,), generator=generator)
    x = CENTRES[y] + torch.randn(count, CLASSES, generator=generator)
    return x, labels(y, generator)


def shuffled(y, generator):
    wrong = torch.rand(len(y), generator=generator) < 0.6
    return torch.where(wrong, (y + 1) % CLASSES, y)


def lower(y, generator):
    """Only the first two classes, whatever the record is."""
    return y % 2


def peer(job, training, held_out):
    dataset = Dataset(*training, *held_out, classes=CLASSES)
    trainer = assembly.one_peer_on(job, dataset, 0)
    algorithm = algorithms.build(trainer, job)
    return (
        trainer,
        algorithm,
        GossipExchange(algorithm, part=0),
        Influence(job, algorithm, dataset),
    )


def judged(labels, *, gossip=PLAIN, algorithm="dpsgd", rounds=10, samples=500):
    """What a peer finds about a neighbour whose records have these labels."""
    job = Job(
        algorithm=Algorithm(name=algorithm), model=Model(name="linear"),
        data=Data(source="own"), optimizer=Optimizer(lr=0.2), gossip=gossip,
        training=Training(rounds=rounds, local_steps=5, batch_size=16),
    )  # fmt: skip
    one = peer(job, records(12, 0), records(samples, 1))
    other = peer(job, records(400, 2, labels), records(10, 3))
    for number in range(1, rounds + 1):
        sent = []
        for trainer, algorithm, exchange, _ in (one, other):
            trainer.begin(number)
            sent.append(exchange.hand_over(algorithm.message(number), RunLocal(number), 1))
        for (_, _, exchange, influence), theirs in zip((one, other), reversed(sent), strict=True):
            mix = Mix.of_whole(number, 0.5, (0.5,), senders=("other",), judged="other")
            outcome = exchange.apply(mix, memoryview(theirs))
            influence.keep("other", outcome.judged)
        before = one[0].x.clone()
        found = one[3].judge()
        assert one[0].x.equal(before)
    return found


@pytest.mark.parametrize("gossip", [PLAIN, Gossip(wire="int8"), Gossip(fragments=2)])
@pytest.mark.parametrize(("labels", "verdict"), [(lambda y, _: y, HELPS), (shuffled, HARMS)])
def test_right_labels_help_and_wrong_ones_harm(labels, verdict, gossip):
    found = judged(labels, gossip=gossip)
    assert found.verdict == verdict
    assert abs(found.gain) > found.error > 0


def test_who_has_other_classes_does_no_harm():
    assert judged(lower).verdict == OTHER_CLASSES


def test_harm_is_also_found_with_the_default_algorithm():
    assert judged(shuffled, algorithm="qg-dsgdm").verdict == HARMS


def test_few_samples_or_rounds_say_nothing():
    assert judged(shuffled, samples=3).verdict == UNSURE
    assert judged(shuffled, rounds=2).verdict == UNSURE


def test_messages_without_a_model_are_not_judged():
    assert judged(shuffled, algorithm="gradient-gossip").peer == ""
