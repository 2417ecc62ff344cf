"""A script's guard (`training.guard`), which discards steps that have wrecked the model.

Start reading at `outliers`. `evidence` and `evidence_without_loss` decide, by the values that
`signals` and `gradient_norms` collect. `recovery` and `running_statistics` work on the tensors.

- A *jump* is a loss or gradient norm far above the recent ones.
- A turn's *change* is the Euclidean distance by which it has moved the parameters. It is *gross* if
  it exceeds the fraction GROSS_CHANGE of their norm.
- An *inquiry* decides, in a few further steps, whether a jump or a large change has made the model
  worse. Until then, the script's current model is *suspected*.
- The *good model* is the learner's copy, which does not change during a turn.
- To *cut* an optimizer's second moments is to clamp them to their last good size.
"""
