# Shared by the checks that drive a Java framework and recipe_peer from Python. Source it after lib.sh.
# shellcheck shell=bash disable=SC2154

# Compiles the Java files in SOURCES and sets `java` to a command that runs them. That JVM resolves names only through
# a hosts file, in which `loopback` is 127.0.0.1.
compile_peer() { # maven-name sources
    local jars="$cache/maven/$1/*" sources
    mapfile -t sources < <(find "$repo/tests/interop/dubbo-java/common" "$2" -name '*.java')
    javac -J-XX:TieredStopAtLevel=1 -nowarn -proc:none -d "$work/classes" -cp "$jars" "${sources[@]}" 2>"$work/javac.log" || {
        cat "$work/javac.log" >&2
        return 1
    }
    printf '127.0.0.1 %s\n' localhost loopback "$(uname -n)" >"$work/hosts"
    # shellcheck disable=SC2034
    java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx512m "-Duser.home=$work" "-Djava.io.tmpdir=$work"
        "-Djdk.net.hosts.file=$work/hosts" -Djava.net.preferIPv4Stack=true -cp "$work/classes:$2:$jars")
}

# Runs a Python program that starts its own servers and peers. Shows the end of their output if it fails.
run_driver() { # program argument...
    export ZK_INTEROP_WORK=$work ZK_INTEROP_COMMANDS="{\"ours\": [\"$zk_server\"]}"
    PYTHONPATH=$PYTHONPATH:$repo/tests/interop/recipes:$repo/tests/interop/ensemble "$python" "$@" 2>"$work/peers.log" &
    driver=$!
    trap 'kill "$driver" 2>/dev/null; wait "$driver"; exit 130' INT TERM
    wait "$driver" || {
        grep -v '^\s*at ' "$work/peers.log" | tail -n 30 | cut -c -500
        return 1
    }
}
