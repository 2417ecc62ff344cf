"""Evaluates the model and watches the rounds: it warns, keeps the best model and decides to stop.

A *monitor* sees each round's result, and watches for one thing. Start reading at `monitor`, which
has their interface, and at `monitors`, which runs them.

A model looks too good on the records that chose it as the best. So the held-out records are split
into a choosing and a reporting half where possible (`learner.metadata.model_figures`). The
constants OTHER and SAME say whether a model is chosen on other records than those that report, or
on the same ones.
"""
