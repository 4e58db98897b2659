"""Two NameNodes with automatic failover store a file per record, then lose the active one with its failover controller."""

import re
import shutil
from pathlib import Path

from cluster import SESSION_TIMEOUT_MS, Cluster, cluster, java, site_file
from ports import free_ports
from servers import WORK, run

NAMENODES = ["nn1", "nn2"]
LOCK = "/hadoop-ha/demo/ActiveStandbyElectorLock"
NAMENODE = "org.apache.hadoop.hdfs.server.namenode.NameNode"
CONTROLLER = "org.apache.hadoop.hdfs.tools.DFSZKFailoverController"


def configure(hosts: str) -> None:
    port = free_ports(9)
    settings = {
        "fs.defaultFS": "hdfs://demo",
        "hadoop.tmp.dir": f"{WORK}/${{node}}",
        "ha.zookeeper.quorum": hosts,
        "ha.zookeeper.session-timeout.ms": SESSION_TIMEOUT_MS,
        "dfs.nameservices": "demo",
        "dfs.ha.namenodes.demo": ",".join(NAMENODES),
        "dfs.ha.namenode.id": "${node}",
        "dfs.ha.automatic-failover.enabled": "true",
        # The check kills the NameNode, so there is nothing left to fence.
        "dfs.ha.fencing.methods": "shell(true)",
        "dfs.namenode.shared.edits.dir": f"file://{WORK}/edits",
        "dfs.client.failover.proxy.provider.demo": "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider",
        "dfs.client.failover.sleep.max.millis": 2000,
        "dfs.replication": 1,
        "dfs.datanode.hostname": "localhost",
        "dfs.datanode.address": f"127.0.0.1:{port}",
        "dfs.datanode.ipc.address": f"127.0.0.1:{port + 1}",
        "dfs.datanode.http.address": f"127.0.0.1:{port + 2}",
    }
    for node in NAMENODES:
        port += 3
        settings[f"dfs.namenode.rpc-address.demo.{node}"] = f"127.0.0.1:{port}"
        settings[f"dfs.namenode.http-address.demo.{node}"] = f"127.0.0.1:{port + 1}"
        settings[f"dfs.ha.zkfc.port.demo.{node}"] = port + 2
    site_file("hdfs-site.xml", settings)
    site_file("core-site.xml", settings)
    # The daemons require their web applications, which Hadoop's jars do not contain.
    for application in ("hdfs", "datanode", "static"):
        Path(WORK, "classes/webapps", application).mkdir(parents=True)
    Path(WORK, "edits").mkdir()


def active(hdfs: Cluster) -> str | None:
    found = re.search(rb"nn\d", hdfs.data(LOCK))
    return found and found[0].decode()


def main() -> None:
    with cluster("HDFS survived a leader kill and failed over to its standby NameNode") as hdfs:
        configure(hdfs.hosts)
        hdfs.run_to_completion("format", [*java(NAMENODE, "-Dnode=nn1"), "-format", "-nonInteractive"])
        shutil.copytree(f"{WORK}/nn1", f"{WORK}/nn2")
        hdfs.run_to_completion("format-zk", [*java(CONTROLLER, "-Dnode=nn1"), "-formatZK", "-nonInteractive"])
        for node in NAMENODES:
            hdfs.start(node, java(NAMENODE, f"-Dnode={node}"))
            hdfs.start(f"{node}-zkfc", java(CONTROLLER, f"-Dnode={node}"))
        hdfs.start("datanode", java("org.apache.hadoop.hdfs.server.datanode.DataNode", "-Dnode=datanode"))
        hdfs.wait("a NameNode is elected", lambda: active(hdfs))
        # The standby's controller must already watch the lock, so that its watch has to survive the leader kill.
        hdfs.wait("both controllers watch the lock",
                  lambda: "".join(server.word("wchc") for server in hdfs.ensemble.servers).count(LOCK) == 2)
        hdfs.start_workload(java("HdfsWorkload"))
        hdfs.start_writing()
        hdfs.kill_ensemble_leader(LOCK)

        failed = active(hdfs)
        hdfs.kill(f"{failed}-zkfc", failed)
        hdfs.wait("the standby NameNode is elected", lambda: active(hdfs) not in (None, failed))
        hdfs.await_progress()
        hdfs.verify_records()


run(main)
