# Assertions on a command's status and output, which they leave in `output`. The check defines `fail`.
# shellcheck shell=bash

prints() { # status pattern command...
    output=$("${@:3}" 2>&1)
    [[ $? = "$1" && $output =~ $2 ]]
}

expect() { # status pattern command...
    prints "$@" || fail "${*:3}: expected status $1 and '$2', got: $output"
}

eventually() { # status pattern command...
    local deadline=$((SECONDS + 60))
    until prints "$@"; do
        [ $SECONDS -lt $deadline ] || fail "${*:3}: timed out waiting for '$2', got: $output"
        sleep 0.2
    done
}
