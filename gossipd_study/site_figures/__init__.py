"""What joining has brought to each site: the results of `gossipctl compare` that owners show.

`comparisons` keeps this site's result and decides what may leave it, and `sites` collects those of
all sites. `gossipd_study.results.comparison` describes the compared models.

The *gain* is the last joint model's figure minus that of the model trained alone. The API's `total`
is a weighted mean of the sites' figures (`site_mean`).
"""
