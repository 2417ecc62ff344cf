# A relay on port 443, without PyTorch (gossipd manual relays). From the top folder of the repository:
#
#     docker build -f deploy/docker/relay.Dockerfile -t gossipd-relay .
#     docker run -d --name relay --restart unless-stopped -v relay:/data -p 443:7400 gossipd-relay --advertise wss://HOST:443
#     docker logs relay    # shows the code for: gossipctl relay add CODE
FROM python:3.12-slim

ENV PIP_NO_CACHE_DIR=1 PYTHONUNBUFFERED=1 GOSSIPD_DATA_DIR=/data

WORKDIR /src
COPY constraints.txt ./
COPY deploy/lock.py deploy/
RUN python deploy/lock.py build relay >locked.txt \
    && pip install --require-hashes --no-deps --only-binary :all: --requirement locked.txt
COPY pyproject.toml setup.py README.md ./
COPY cli cli
COPY daemon daemon
COPY docs docs
COPY gossipd gossipd
COPY gossipd_study gossipd_study
COPY learner learner
COPY overlay overlay
RUN pip install --no-index --no-build-isolation --no-deps . && rm -rf /src/*

RUN useradd --uid 1000 gossipd && install -d -o gossipd -m 0700 /data
USER gossipd
WORKDIR /data
VOLUME /data
# Published as 443: not every runtime lets this user open a port below 1024.
EXPOSE 7400
STOPSIGNAL SIGTERM
ENTRYPOINT ["gossipd", "relay", "--listen", "*:7400"]
