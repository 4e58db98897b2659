# Sourced after lib.sh by the programs that use machines.py.
# shellcheck shell=bash disable=SC2154

# Runs a Python program with a private network. The kernel ends all of its processes when it exits.
run_isolated() { # program argument...
    local unshare=(unshare --net --pid --fork --kill-child --mount-proc) interop=$repo/tests/interop
    if ! "${unshare[@]}" true || [ ! -w /dev/net/tun ]; then
        say "needs /dev/net/tun, and the right to create namespaces"
        return "$skipped"
    fi
    need_packages gcc iproute2 && cc -Wall -shared -fPIC -o "$work/slow_sync.so" "$repo/tests/bench/slow_sync.c" || return 1
    # JVMs in different PID namespaces would overwrite each other's performance data in /tmp.
    JAVA_TOOL_OPTIONS=-XX:-UsePerfData PYTHONPATH+=:$interop/ensemble:$interop/uneven "${unshare[@]}" \
        sh -c 'mount -t tmpfs tmpfs /run && ip link set lo up && exec python3 "$@"' sh "$@" &
    server_pids+=($!)
    wait $!
}
