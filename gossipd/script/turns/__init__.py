"""Leads a script through its turns, and hands its weights over after each.

Start reading at the state machine in `turn_state`, whose effects `driver` performs. `handover`
moves the weights. `local_steps` follows a turn's steps, with `step_counter` and `step_times`.
`position` counts the run's steps. `held_model` knows which model the script has, and `joint_model`
checks that against its weights.

At a turn's end, the script *offers* its weights with the message `done`. The learner then asks for
a snapshot, or for an *undo* of a harmful turn. The guard may extend a turn by a few steps to decide
on a suspicion. These steps are *borrowed* from the next turns, which are shorter by as many.
"""
