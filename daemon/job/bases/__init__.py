"""Gets a job's base to this peer, and serves it to neighbours. Start reading at `job_base`.

- An *arrival* is the download of one base. It ends when all the base's files are here.
- A neighbour fetches a file in pieces, one with each request.
- A *gated* base needs each owner's own permission from the Hugging Face Hub.
"""
