# A peer in a container. From the top folder of the repository:
#
#     docker build -f deploy/docker/Dockerfile -t gossipd .
#     docker run -d --name alice -v alice:/data -p 7400:7400 gossipd --name alice --advertise wss://HOST:7400
#     docker exec alice gossipctl status
#
# With a GPU: --build-arg TORCH_INDEX=https://download.pytorch.org/whl/cu128, and run it with --gpus all.
FROM python:3.12-slim

ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
ENV PIP_NO_CACHE_DIR=1 PYTHONUNBUFFERED=1 GOSSIPD_DATA_DIR=/data
# The user has no home: downloads of pretrained models go to the volume.
ENV XDG_CACHE_HOME=/data/cache

# Before the source code, because it changes less often.
WORKDIR /src
COPY constraints.txt ./
COPY deploy/lock.py deploy/
RUN python deploy/lock.py build core pretrained >locked.txt \
    && pip install --require-hashes --no-deps --only-binary :all: --requirement locked.txt
# PyTorch's builds differ by their index, so the lock has their version and no hashes.
RUN pip install --extra-index-url "$TORCH_INDEX" --constraint constraints.txt torch torchvision
COPY pyproject.toml setup.py README.md ./
COPY cli cli
COPY daemon daemon
COPY docs docs
COPY gossipd gossipd
COPY gossipd_study gossipd_study
COPY learner learner
COPY overlay overlay
RUN pip install --no-index --no-build-isolation ".[pretrained]" && rm -rf /src/*

RUN useradd --uid 1000 gossipd && install -d -o gossipd -m 0700 /data
USER gossipd
WORKDIR /data
VOLUME /data
EXPOSE 7400
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=30s --start-period=30s CMD ["gossipctl", "--timeout", "5", "status"]
ENTRYPOINT ["gossipd", "start", "--listen", "0.0.0.0:7400"]
