#!/usr/bin/env bash
# Found a network, let a second daemon join, train, and export the model: with curl and jq.
# Usage: run.sh FOLDER
set -euo pipefail

folder=${1:?name a new folder for the daemons and the model}
mkdir "$folder"
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT

# start NAME: start a daemon, and return when it is ready. Then it prints one line.
start() {
    gossipd start --json --name "$1" --data-dir "$folder/$1" --listen 127.0.0.1:0 --threads 1 \
        >"$folder/$1.json" 2>"$folder/$1.log" &
    until [[ -s $folder/$1.json ]]; do
        kill -0 $! 2>/dev/null || { cat "$folder/$1.log" >&2; exit 1; }
        sleep 0.1
    done
}

# http NAME PATH [OPTION...]: send a request to a daemon's control socket.
http() {
    curl --silent --show-error --fail --max-time 60 --unix-socket "$folder/$1/control.sock" \
        "http://localhost$2" "${@:3}"
}

# rpc NAME METHOD: call a method with the parameters on standard input, and print its result.
# An error has the HTTP status 200 too, so jq has to look for it.
rpc() {
    jq --arg method "$2" '{jsonrpc: "2.0", id: 1, method: $method, params: .}' |
        http "$1" /rpc --data-binary @- |
        jq 'if .error then .error.message + "\n" | halt_error(1) else .result end'
}

# await NAME CONDITION: wait until a daemon's status meets a condition, five minutes at most.
await() {
    local status deadline=$((SECONDS + 300))
    while true; do
        status=$(rpc "$1" node.status <<<'{}')
        if jq --exit-status "$2" <<<"$status" >/dev/null; then
            return
        fi
        if [[ $(jq --raw-output .train.state <<<"$status") == failed ]] || ((SECONDS > deadline)); then
            echo "$1 has not reached $2: $(jq --raw-output .headline.sentence <<<"$status")" >&2
            exit 1
        fi
        sleep 0.5
    done
}

start alice
start bob

# The ticket is a secret. In a pipe, other users do not see it with ps.
rpc alice network.invite <<<'{}' | jq '{address: .ticket}' | rpc bob overlay.join >/dev/null
await alice '.members == 2'

rpc alice job.submit <<'JSON' | jq --raw-output '"submitted run \(.run)"'
{"job": {"name": "digits", "partition": {"parts": 2}, "training": {"rounds": 30, "min_peers": 2}}}
JSON

for name in alice bob; do
    await $name '.train.state == "finished"'
    http $name /model --output "$folder/$name.safetensors"
    rpc $name train.status <<<'{}' |
        jq --raw-output --arg name $name '"\($name): round \(.round), accuracy \(.accuracy_after)"'
done
