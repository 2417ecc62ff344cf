"""The inner parts of a training script's `Peer`. Their counterpart is `learner.script`.

Start reading at `turns.turn_state` and `turns.handover`. The subjects are:
- `runs`: finds or submits the script's run, with its config;
- `protocol`, `transport`: the messages and the memory that the script and its learner share;
- `turns`: leads the script through its turns;
- `model`: the model as one flat vector, and what must be equal in it at all peers;
- `subclasses`: reads and writes subclasses of Tensor, such as quantized weights;
- `hooks`: hooks into the optimizers' steps;
- `optimization`: changes the optimizers' state and learning rates;
- `correction`: the script's side of `scaffold`;
- `guard`: discards steps that have wrecked the model;
- `metrics`: losses and evaluations;
- `processes`: torch.distributed, preemption and the exit;
- `laboratory`: a script as a simulated peer;
- `terminal`: messages for the owner.

An *attachment* is one connection to the learner, with its segments. After a turn, a *snapshot*
copies the script's weights there, as one flat vector. With torch.distributed, a script has several
processes (`Ranks`). Only the *first process*, rank 0, is connected and has the vector.
"""
