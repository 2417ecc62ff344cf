"""Principal components of all sites' rows: gossipd run components.py TABLE.csv"""

import sys

import numpy as np

import gossipd

rows = np.loadtxt(sys.argv[1], delimiter=",", skiprows=1, ndmin=2)

count = gossipd.total(len(rows))
centred = rows - gossipd.total(rows.sum(axis=0)) / count
covariance = gossipd.total(centred.T @ centred) / (count - 1)

variances, components = np.linalg.eigh(covariance)
print(f"{count} rows")
for variance, component in zip(variances[::-1], components.T[::-1], strict=True):
    sign = np.sign(component[np.abs(component).argmax()])
    print(
        f"variance {variance:.8g} ({variance / variances.sum():.1%}):", (sign * component).round(4)
    )
