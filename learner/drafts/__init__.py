"""`gossipd init` and `gossipd data check`: draft a job from an owner's data, and report on them."""
