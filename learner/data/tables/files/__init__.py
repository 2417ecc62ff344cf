"""Files of any format become a `Table` of cells (`reading.read`). Nothing here knows a job."""
