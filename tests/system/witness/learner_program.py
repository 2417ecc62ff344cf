"""The learner of `daemon_program`. It records its own models, its masks' groups and the joint
models. Two orders break it on purpose, each for one round:

- `unmasked`: it adds no masks;
- `repeated`: after a failed sum, it offers the same update again.
"""

from __future__ import annotations

import gc
import sys

from tests.system.witness.records import Record, read_orders


def patch() -> None:
    from learner.exchange.sums import masked_sum
    from learner.exchange.sums.exchange import SumExchange

    record, orders, streams = Record(), read_orders(), masked_sum._streams
    hand_over, mask, apply = SumExchange.hand_over, SumExchange._mask, SumExchange.apply
    first = {}

    def recording_hand_over(exchange, message, command, steps):
        if command.round == orders["repeated"]:
            message.copy_(first.setdefault("message", message.clone()))
        is_unmasked = command.round == orders["unmasked"]
        masked_sum._streams = (lambda *given: []) if is_unmasked else streams
        sent = hand_over(exchange, message, command, steps)
        round = exchange._round
        joint, model = round.joint.numpy().tobytes(), message.numpy().tobytes()
        record.add("update", round=command.round, key=round.update.key, joint=joint, model=model)
        return sent

    def recording_mask(exchange, round, update, command):
        shares = mask(exchange, round, update, command)
        members, keys = zip(*((term.member, term.key) for term in command.group), strict=True)
        facts = {"members": members, "keys": keys, "share": round.share.tobytes()}
        record.add("masked", round=command.round, key=update.key, **facts)
        return shares

    def recording_apply(exchange, command, payload):
        round, done = exchange._round, apply(exchange, command, payload)
        if command.counts:
            joint, members = exchange._trainer.x.numpy().tobytes(), len(round.group)
            record.add("summed", round=command.round, joint=joint, members=members)
        return done

    SumExchange.hand_over, SumExchange._mask = recording_hand_over, recording_mask
    SumExchange.apply = recording_apply


if __name__ == "__main__":
    from learner.worker import main

    gc.disable()  # as the worker does while it imports PyTorch
    patch()
    sys.exit(main())
