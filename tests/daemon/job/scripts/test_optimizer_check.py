"""All owners read it if their scripts' optimizers differ, and nothing is said or sent otherwise."""

import pytest
import torch

from daemon.job.scripts.optimizers import REMEDY, comparable, differences, in_words
from daemon.job.state.topics import OPTIMIZER
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.private_steps import PrivateTraining
from learner.job.reading import job_from_table
from tests.daemon.test_scripts import linked
from tests.gossipd.conftest import Script

schedulers = torch.optim.lr_scheduler


def made(kind=torch.optim.SGD, *, schedule=None, steps=0, groups=({},), **settings):
    """Return the comparable settings of an optimizer, after so many steps."""
    weights = [torch.zeros(1, requires_grad=True) for _ in groups]
    optimizer = kind(
        [{"params": [weight], **group} for weight, group in zip(weights, groups, strict=True)],
        **{"lr": 0.1} | settings,
    )
    scheduler = schedule and schedule(optimizer)
    for _ in range(steps):
        sum(weights).backward()
        optimizer.step()
        scheduler.step(*[1.0] * isinstance(scheduler, schedulers.ReduceLROnPlateau))
    return comparable(Optimizers(optimizer).settings())


def warm_up(optimizer):
    return schedulers.LambdaLR(optimizer, lambda step: step / 10)


def one_cycle(optimizer):
    return schedulers.OneCycleLR(optimizer, 0.1, total_steps=10)


def on_plateau(optimizer):
    return schedulers.ReduceLROnPlateau(optimizer, patience=0)


ADAM = {"kind": torch.optim.Adam}


@pytest.mark.parametrize(
    ("founder", "partner", "names"),
    [
        ({}, {"lr": 0.2, "weight_decay": 0.1}, {"lr", "weight_decay"}),
        ({}, ADAM, {"optimizer"}),
        (ADAM, ADAM | {"betas": [0.9, 0.95]}, {"betas"}),
        ({"groups": [{}, {"lr": 0.01}]}, {"groups": [{}, {"lr": 0.02}]}, {"lr"}),
        ({"schedule": warm_up}, {"schedule": warm_up, "lr": 0.2}, {"lr"}),
        (ADAM, ADAM | {"lr": 0.2, "schedule": warm_up, "steps": 3}, {"lr"}),
        ({}, {"lr": torch.tensor(0.2)}, {"lr"}),
        ({}, {"lr": torch.tensor(0.1), "weight_decay": 0.0}, set()),
        ({"foreach": True}, {"foreach": False}, set()),
        ({}, {"schedule": warm_up, "steps": 3}, set()),
        (ADAM | {"schedule": one_cycle}, ADAM | {"schedule": one_cycle, "steps": 2}, set()),
        (ADAM | {"schedule": on_plateau}, ADAM | {"schedule": on_plateau, "steps": 4}, set()),
    ],
)
def test_only_what_the_owners_have_chosen_differs(founder, partner, names):
    assert differences(made(**partner), made(**founder)).keys() == names


def test_the_settings_of_other_members_stay_short_text():
    hostile = comparable({"lr": "\x1b[2J" + "9" * 30_000, "unknown\n": "1"})
    differing = dict.fromkeys("abcde", differences(hostile, {"lr": "0.1"}))
    text = in_words(differing, "this script", {"lr": "0.1"})
    assert text.isprintable()
    assert "2 more differ too, but this script has lr 0.1" in text
    assert len(text) < 1500


@pytest.mark.parametrize(
    ("rate", "privacy", "at_founder"),
    [
        (0.1, {}, ""),
        (0.5, {}, "bob has lr 0.5, but this script has lr 0.1"),
        (0.5, {"mechanism": "records"}, "bob has another lr, but this script has lr 0.1"),
    ],
)
async def test_both_scripts_read_a_difference_before_the_only_round(
    peers, capsys, rate, privacy, at_founder
):
    def script_at(peer, lr):
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=lr)
        step = {"after": lambda *_: optimizer.step()}
        privately = PrivateTraining(0.25, lambda turn: None) if privacy else None
        return Script(peer.config.data_dir, model, optimizer=optimizer, privately=privately, **step)

    table = {
        "algorithm": "dpsgd",
        "model": {"name": "script"},
        "training": {"rounds": 1, "local_steps": 2, "min_peers": 2},
        "privacy": privacy and privacy | {"settle": 0},
    }
    async with peers(certified=True) as start:
        ann, bob = await start("ann"), await start("bob")
        await linked(ann, bob)
        scripts = [script_at(ann, 0.1), script_at(bob, rate)]
        await ann.job.submit(job_from_table(table, source="test"))
        for peer, script in zip((ann, bob), scripts, strict=True):
            await peer.until_state("finished")
            assert script.ended().error is None
        said = capsys.readouterr().err
        if not at_founder:
            assert "optimizers differ" not in said
            assert bob.job.notices.own(OPTIMIZER.name) is None
            return
        assert said.count(REMEDY) == 2
        assert at_founder in said
        assert "this script has lr 0.5, but ann has lr 0.1" in said
        assert ("0.5" in bob.job.notices.own(OPTIMIZER.name).text) == (not privacy)
        await bob.local.sent.write()
        sent = {row.what for row in bob.store.sent_in_run(bob.job.run)}
        assert OPTIMIZER.name in sent
