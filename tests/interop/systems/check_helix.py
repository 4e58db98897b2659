"""Three Helix nodes, each a controller and a participant, place new resources, then lose the leading controller."""

import json

from cluster import SESSION_TIMEOUT_MS, Cluster, cluster, java
from servers import run

NODES = ["node_1", "node_2", "node_3"]
LEADER = "/demo/CONTROLLER/LEADER"
TIMEOUT = f"-Dzk.session.timeout={SESSION_TIMEOUT_MS}"


def controller(helix: Cluster) -> str | None:
    data = helix.data(LEADER)
    return json.loads(data)["id"] if data else None


def placed_on(helix: Cluster, nodes: set[str]) -> bool:
    """Whether every partition has one master and one slave, and exactly these nodes hold them."""
    views = [helix.data(f"/demo/EXTERNALVIEW/{resource}") for resource in helix.children("/demo/IDEALSTATES")]
    partitions = [states for view in views if view for states in json.loads(view)["mapFields"].values()]
    return (len(partitions) == 3 * len(views)
            and all(sorted(states.values()) == ["MASTER", "SLAVE"] for states in partitions)
            and {node for states in partitions for node in states} == nodes)


def main() -> None:
    with cluster("Helix survived a leader kill, replaced its controller and rebalanced") as helix:
        helix.start_workload(java("HelixWorkload", TIMEOUT), helix.hosts)
        helix.call(f"create-cluster {' '.join(NODES)}")
        for node in NODES:
            helix.start(node, [*java("HelixWorkload$Node", TIMEOUT), helix.hosts, node])
        helix.wait("all participants are live", lambda: helix.children("/demo/LIVEINSTANCES") == NODES)
        helix.start_writing()
        helix.kill_ensemble_leader(LEADER, *(f"/demo/LIVEINSTANCES/{node}" for node in NODES))
        helix.wait("all nodes hold partitions", lambda: placed_on(helix, set(NODES)))

        failed = controller(helix)
        helix.kill(failed)
        helix.wait("another controller leads", lambda: controller(helix) not in (None, failed))
        helix.await_progress()
        helix.verify_records()
        helix.wait("the surviving nodes hold all partitions", lambda: placed_on(helix, set(NODES) - {failed}))


run(main)
