# Helpers of the TLS, SASL and Kerberos checks. Source it after lib.sh.
# shellcheck shell=bash disable=SC2034,SC2154

sasl_provider=authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider

fail() { say "$*"; tail -n 20 "$work/server/server.log" >&2; exit 1; }

# The command must fail with a message that matches the pattern.
refused() { # pattern command...
    local output
    output=$("${@:2}" 2>&1) && fail "not refused: ${*:2}"
    grep -q -- "$1" <<<"$output" || fail "expected an error like '$1', got: $output"
}

await_line() { # pattern file
    for _ in $(seq 300); do
        grep -qs -- "$1" "$2" && return
        sleep 0.2
    done
    fail "no line like '$1' in $2:" "$(tail "$2")"
}

# Runs Apache's zkCli against the server on `port`.
java_cli() { # version command...
    timeout --foreground 120 "${quiet_java[@]}" -cp "$(classpath "$1")" org.apache.zookeeper.ZooKeeperMain -server "localhost:$port" "${@:2}" 2>&1
}

# Three processes increment a counter under a lock. Without mutual exclusion they would lose an update.
check_lock() { # zk-binary options...
    local pids=() contender
    echo 0 >"$work/counter"
    for _ in 1 2 3; do
        # shellcheck disable=SC2016
        timeout --foreground 120 "$1" lock /lock "${@:2}" -- sh -c 'n=$(cat "$0"); sleep 0.5; echo $((n + 1)) >"$0"' "$work/counter" &
        pids+=($!)
    done
    for contender in "${pids[@]}"; do wait "$contender" || fail "zk lock failed"; done
    [ "$(cat "$work/counter")" = 3 ] || fail "the lock was not exclusive"
}
