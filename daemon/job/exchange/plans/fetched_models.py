"""Keeps the models that this peer has given or fetched, so that a history can begin with one.

An owner trains on while its first partner fetches its model. So when they found a history, their
own models differ, and one would have to download the other's joint state while that one waits. But
both have the fetched model. A history that begins there needs no further download: the first
changes carry what each has trained since.

Rules kept here:
- a model is kept at both ends until this peer founds a history or mixes with a partner;
- it is used only if each partner has one. A partner without one may have this peer's joint state.
"""

from __future__ import annotations

from collections.abc import Collection

from learner.protocol.shared_memory import Payload


class FetchedModels:
    """The models of one run, each with the neighbours that have given or fetched it."""

    def __init__(self) -> None:
        self._models: dict[str, Payload] = {}  # by neighbour
        self._is_run_over = False

    def on_given(self, peer: str, model: Payload) -> None:
        """A neighbour fetches this peer's model."""
        if not self._is_run_over:
            self._models[peer] = model

    def on_taken(self, donors: Collection[str], model: Payload) -> None:
        """This peer has taken its donors' models, of which `model` is one."""
        if not self._is_run_over:
            self._models = dict.fromkeys(donors, model)

    def forget(self, peer: str) -> None:
        """Free the model of a neighbour that is gone."""
        self._models.pop(peer, None)

    def clear(self) -> None:
        """Free all models."""
        self._models = {}

    def close(self) -> None:
        """Keep none from now on, because no history can follow."""
        self.clear()
        self._is_run_over = True

    def take_for(self, partners: Collection[str]) -> Payload | None:
        """Return the model on which to found a history with these partners, and free the others."""
        models = self._models
        self.clear()
        if not partners or not models.keys() >= set(partners):
            return None
        return models[min(partners)]
