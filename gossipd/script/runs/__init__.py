"""Finds or submits a script's run, with its config, and connects to it.

Start reading at `connecting` and `finding`. `run_length` fits the template of a new run to the
script. `config` implements `gossipd.config`, with `arguments`, `config_values` and `credentials`.
`code` finds the script's files, and `asking` deals with an edit of them.
`config_consent` asks before a config with a possible secret is sent.
`identity` names the run before `attach`, for its folder and its checkpoints.
`first_model` and `end_warnings` warn the owner at a run's beginning and end.

Only the leader's script submits runs. The script of every other peer is a *follower*. A *plain
script* has neither a config nor a name for its run.
"""
