"""Find the totals of a new run that differ from earlier ones by only a few of a site's records.

Totals are exact, so two of them differ by exactly the records that differ, even with masks. Before
a run, the learner lists the totals that the job can ask of this site (`planned_totals`), and hashes
the records behind them (`record_hashes`). It finds these records in each earlier list
(`record_links`), pairs the columns (`column_pairs`), and applies the rule (`near_totals`). The
daemon keeps the lists and asks the owner (`gossipd_study.totals.approved_records`).

A total sums one column over one *subset* of the records, such as the weights of those who died. Of
a *counted* column, each value has a total of its own. So has the size of each subset. The *joint
table* has today's rows, and then the earlier ones that are gone.
"""
