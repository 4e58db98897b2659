"""HBase creates tables and stores rows, then loses its active master and the region server that hosts hbase:meta."""

import re

from cluster import SESSION_TIMEOUT_MS, Cluster, cluster, java, site_file
from ports import free_ports
from servers import WORK, run

JDK_ACCESS = [
    "-Dorg.apache.hbase.thirdparty.io.netty.tryReflectionSetAccessible=true",
    *(f"--add-opens=java.base/{package}=ALL-UNNAMED"
      for package in ("java.nio", "sun.nio.ch", "java.lang", "java.lang.reflect", "java.util", "jdk.internal.misc")),
]


def configure(hosts: str) -> None:
    site_file("hbase-site.xml", {
        "hbase.cluster.distributed": "true",
        "hbase.zookeeper.quorum": hosts,
        "zookeeper.session.timeout": SESSION_TIMEOUT_MS,
        "hbase.rootdir": f"file://{WORK}/hbase",
        "hbase.tmp.dir": f"{WORK}/tmp-${{port}}",
        # Unlike the default local file system, this one does not buffer flushed log entries, so they survive a kill.
        "fs.file.impl": "org.apache.hadoop.fs.RawLocalFileSystem",
        "hbase.wal.provider": "filesystem",
        "hbase.unsafe.stream.capability.enforce": "false",
        "hbase.master.hostname": "localhost",
        "hbase.unsafe.regionserver.hostname": "localhost",
        **{f"hbase.{role}.{key}": value for role in ("master", "regionserver")
           for key, value in {"ipc.address": "127.0.0.1", "port": "${port}", "info.port": -1}.items()},
        "hbase.regionserver.handler.count": 5,
    })


def port_in(hbase: Cluster, path: str) -> int | None:
    """The port of the server that a znode names. Its ServerName message has the host, then the port as a varint."""
    found = re.search(rb"localhost\x10([\x80-\xff]*[\x00-\x7f])", hbase.data(path))
    return found and sum((byte & 0x7F) << 7 * index for index, byte in enumerate(found[1]))


def main() -> None:
    with cluster("HBase survived a leader kill, and replaced its master and a region server") as hbase:
        configure(hbase.hosts)
        for port, main_class in enumerate(["master.HMaster"] * 2 + ["regionserver.HRegionServer"] * 2, free_ports(4)):
            hbase.start(f"server-{port}", [*java(f"org.apache.hadoop.hbase.{main_class}", f"-Dport={port}", *JDK_ACCESS), "start"])
        hbase.wait("all servers are registered", lambda: len(hbase.children("/hbase/rs")) == 2
                   and hbase.children("/hbase/backup-masters") and hbase.data("/hbase/meta-region-server"))
        hbase.start_workload(java("HBaseWorkload", *JDK_ACCESS))
        hbase.start_writing()
        hbase.kill_ensemble_leader("/hbase/master", *(f"{parent}/{server}" for parent in ("/hbase/rs", "/hbase/backup-masters")
                                                      for server in hbase.children(parent)))

        failed = {path: port_in(hbase, path) for path in ("/hbase/master", "/hbase/meta-region-server")}
        hbase.kill(*(f"server-{port}" for port in failed.values()))
        hbase.wait("the master and hbase:meta have moved",
                   lambda: all(port_in(hbase, path) not in (None, port) for path, port in failed.items()))
        hbase.await_progress()
        hbase.verify_records()


run(main)
