"""Adds up the legs of a streamed turn (`learner.job.streaming`), so that it has one result."""

from __future__ import annotations

from dataclasses import replace
from statistics import fmean

from daemon.job.exchange.interface import Averaged
from learner.protocol.messages import LocalDone

Exchanged = tuple[LocalDone, Averaged]  # a leg, or a whole turn, with its exchange


def as_one_turn(legs: list[Exchanged]) -> Exchanged:
    """Times and steps are sums. The partners and their weights are those of the last leg."""
    if len(legs) == 1:
        return legs[0]
    dones = [done for done, _ in legs]
    exchanges = [averaged for _, averaged in legs]
    losses = {
        number: done.loss
        for number, done in enumerate(dones)
        if done.loss is not None and done.steps
    }
    steps_s = sum(done.steps_s for done in dones)
    done = replace(
        dones[-1],
        loss=fmean(losses.values(), [dones[number].steps for number in losses]) if losses else None,
        steps=sum(done.steps for done in dones),
        seconds=steps_s,  # the learner has seen only the end of each leg
        steps_s=steps_s,
        figures={name: value for done in dones for name, value in done.figures.items()},
        step_factor=fmean(done.step_factor for done in dones),
    )
    last = exchanges[-1]
    gathered = replace(
        last.gathered,
        waited_s=sum(averaged.gathered.waited_s for averaged in exchanges),
        idle_s=sum(averaged.gathered.idle_s for averaged in exchanges),
    )
    mixed = replace(last.mixed, seconds=sum(averaged.mixed.seconds for averaged in exchanges))
    return done, replace(last, gathered=gathered, mixed=mixed)
