"""The control API's methods that are about one job.

That is the job that the client names, or else the default job (`Catalogue.usual`). Start reading at
`posting` and `training`.

`job` is usually the `LocalJob` that runs a job at this peer, and `settings` is its `Job`. A *saved*
run has a checkpoint on disk.
"""
