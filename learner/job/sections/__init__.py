"""Sections of a job that depend on no other part of it. Import them from `settings`.

`learner.schema.setting` explains the arguments of a setting, such as `since` and `continues`. The
docstrings of the sections, and the help texts, become docs/reference/job.md.
"""
