"""Gets a job's base to this peer, and serves it to neighbours. Start reading at `job_base`.

- An *arrival* is the download of one base. The base is *whole* when all its files are here.
- A *piece* is the range of a file that a neighbour fetches with one request.
- A *gated* base needs each owner's own permission from the Hugging Face Hub.
"""
