# shellcheck shell=bash disable=SC2034,SC2154
# What the measurements of large job queues share. Source tests/interop/lib.sh first, which has the other variables.

peak_mb() { awk '$1 == "VmHWM:" { printf "%.0f MB", $2 * 1.024 / 1000 }' "/proc/$1/status"; }

seconds() { # command...
    local start=$EPOCHREALTIME
    "$@" >/dev/null || return
    awk "BEGIN { printf \"%.2f s\", $EPOCHREALTIME - $start }"
}

# Builds the programs and starts a server. Sets `port`, `server` and `options`.
start_queue_server() {
    if [ -z "${ZK_INTEROP_PREBUILT:-}" ]; then
        cargo build -q --profile "$profile" --locked --workspace --manifest-path "$repo/Cargo.toml" --bin zk-server --bin zk --bin workload_peer
    fi
    port=$(free_port)
    start ours "$work/ours" "$port" tickTime=2000 maxSessionTimeout=60000 forceSync=yes clientPortAddress=127.0.0.1 \
        autopurge.purgeInterval=1
    server=$pid options=(--connect "127.0.0.1:$port" --session-timeout 60s)
}

job() { "$bin/zk" job "$1" "${options[@]}" "${@:2}"; }

# Sets `pid` once the master is elected.
start_master() { # queue
    "$bin/zk" job master "${options[@]}" --queue "$1" &
    pid=$!
    server_pids+=("$pid")
    until job stats --json --queue "$1" | grep -q '"master": *"'; do sleep 0.1; done
}
