"""Reads and changes the state and the learning rates of a script's optimizers.

`optimizer_state` handles the state of any library's optimizer, and `slow_weights` an optimizer's
copies of the weights. `momentum` is for the algorithm `qg-dsgdm`, and `by_clock` for rounds by the
clock.
"""
