"""Hooks into a script's optimizers, so that its loop needs no call of gossipd.

Start reading at `optimizers`, which counts the steps. `step_hooks` registers all hooks, and
`compiler` hides them from `torch.compile`. `gradient_hooks` calls a function when the gradients are
ready, `private_steps` checks the steps of DP-SGD, and `later_steps` notices steps after the job.
`backward_pass` postpones an exchange if an optimizer steps within the backward pass.
"""
