# Sourced after lib.sh by the programs that use machines.py.
# shellcheck shell=bash disable=SC2154

# Runs a Python program with a private network. The kernel ends all of its processes when it exits.
run_isolated() { # program argument...
    local interop=$repo/tests/interop
    need_namespaces || return
    [ -w /dev/net/tun ] || { say "needs /dev/net/tun"; return "$skipped"; }
    need_packages gcc && cc -std=gnu23 -Wall -shared -fPIC -o "$work/slow_sync.so" "$repo/tests/bench/slow_sync.c" || return 1
    PYTHONPATH+=:$interop/ensemble:$interop/uneven in_namespaces sh -c 'mount -t tmpfs tmpfs /run && exec python3 "$@"' sh "$@"
}
