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
    java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx1g "-Duser.home=$work" "-Djava.io.tmpdir=$work"
        "-Djdk.net.hosts.file=$work/hosts" -Djava.net.preferIPv4Stack=true -cp "$work/classes:$2:$jars")
}

# Installs Java Dubbo, builds the programs under test, and compiles a peer as compile_peer does.
need_dubbo_peer() { # version sources
    local libraries=()
    need_kazoo || return 1
    [[ $1 == 3.3.* ]] || libraries=(com.google.protobuf:protobuf-java:3.25.5)
    # On Java 25, this version fails to start without all the JSON libraries that it can use.
    [ "$1" != 3.3.6 ] || libraries=(com.alibaba:fastjson:1.2.83 com.google.code.gson:gson:2.13.2
        com.fasterxml.jackson.datatype:jackson-datatype-jsr310:2.18.1)
    need_maven "dubbo-$1" "org.apache.dubbo:dubbo:$1" "${libraries[@]}" \
        org.apache.curator:curator-x-discovery:5.9.0 org.slf4j:slf4j-{api,simple}:1.7.36 '-ch.qos.logback:*' || return 1
    build_programs && compile_peer "dubbo-$1" "$2" || return 1
    # Dubbo would otherwise probe the machine's network interfaces.
    java+=('-Ddubbo.network.interface.ignored=.*' -Ddubbo.service.shutdown.wait=1000 -Ddubbo.application.logger=slf4j
        -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -Dorg.slf4j.simpleLogger.log.org.apache.dubbo.common.utils.NetUtils=off
        --add-opens java.base/java.lang=ALL-UNNAMED)
    # The Hessian of earlier lines reads the fields of BigInteger and UUID by reflection.
    [[ $1 == 3.3.* ]] || java+=(--add-opens=java.base/java.{math,util}"=ALL-UNNAMED")
}

# Gives run_driver a network of its own, for programs that listen on all interfaces or on default ports.
isolation=()
isolate_driver() {
    unshare --net true || { say "needs the right to create a network namespace"; return "$skipped"; }
    need_packages iproute2 || return 1
    isolation=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
}

# Runs a Python program that starts its own servers and peers. Shows the end of their output if it fails.
run_driver() { # program argument...
    export ZK_INTEROP_WORK=$work ZK_INTEROP_COMMANDS="{\"ours\": [\"$zk_server\"]}"
    PYTHONPATH=$PYTHONPATH:$repo/tests/interop/recipes:$repo/tests/interop/ensemble "${isolation[@]}" "$python" "$@" 2>"$work/peers.log" &
    driver=$!
    trap 'exit_interrupted "$driver"' INT TERM
    wait "$driver" || {
        grep -av '^\s*at ' "$work/peers.log" | tail -n 30 | cut -c -500
        return 1
    }
}
