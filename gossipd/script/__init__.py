"""The inner parts of a training script's `Peer`. Their counterpart is `learner.script`.

Terms of this package:
- the *learner* is the daemon's process that mixes the script's weights with those of other peers;
- a *turn* is the script's local training in one round;
- a *snapshot* copies the script's weights to memory that it shares with the learner;
- the *lag* is the steps that the script takes while its weights are being mixed;
- the *guard* discards steps that have made the model worse.

Start with `turn_state` and `handover`. The modules by subject:
- the connection to the learner: `protocol`, `handshake`, `connecting`, `connection`, `segments`,
  `requests`;
- a turn: `turn_state`, `turns`, `local_steps`, `step_counter`, `by_clock`, `handover`;
- a model as one vector: `weights`, `tensors`, `arrays`, `declarations`, `unfreezing`, `unshared`,
  `subclasses`, `buckets`, `late_edits`;
- what must be equal at all peers: `agreement`, `frozen`, `meaning`;
- the script's optimizers: `optimizers`, `slow_weights`, `momentum`, `private_steps`;
- `scaffold`: `correction`, `lookahead`, `correctable`;
- hooks into PyTorch: `step_hooks`, `gradient_hooks`, `later_steps`, `compiler`;
- its losses and metrics: `losses`, `evaluations`, `record_count`, `comparison`;
- the guard against bad updates: `outliers`, `signals`, `gradient_norms`, `evidence`,
  `evidence_without_loss`, `recovery`, `optimizer_state`, `running_statistics`;
- its processes and its job: `ranks`, `process_peers`, `preemption`, `plan`.
"""
