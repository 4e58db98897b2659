"""Three Kafka brokers in ZooKeeper mode create topics and replicate records, then lose their controller."""

import json

from cluster import SESSION_TIMEOUT_MS, Cluster, cluster, java, properties_file
from ports import free_ports
from servers import WORK, run

BROKERS = ["0", "1", "2"]


def controller(kafka: Cluster) -> str | None:
    data = kafka.data("/kafka/controller")
    return str(json.loads(data)["brokerid"]) if data else None


def main() -> None:
    with cluster("Kafka survived a leader kill and replaced its controller") as kafka:
        addresses = []
        for port, broker in enumerate(BROKERS, free_ports(len(BROKERS))):
            addresses.append(f"127.0.0.1:{port}")
            settings = properties_file(f"broker-{broker}", {
                "broker.id": broker,
                "listeners": f"PLAINTEXT://127.0.0.1:{port}",
                "log.dirs": f"{WORK}/broker-{broker}",
                "zookeeper.connect": f"{kafka.hosts}/kafka",
                "zookeeper.session.timeout.ms": SESSION_TIMEOUT_MS,
                "auto.create.topics.enable": "false",
                "min.insync.replicas": 2,
                "log.cleaner.enable": "false",
            })
            kafka.start(f"broker-{broker}", [*java("kafka.Kafka"), settings])
        kafka.wait("all brokers are registered", lambda: kafka.children("/kafka/brokers/ids") == BROKERS)
        kafka.start_workload(java("KafkaWorkload"), ",".join(addresses))
        kafka.start_writing()
        kafka.kill_ensemble_leader("/kafka/controller", *(f"/kafka/brokers/ids/{broker}" for broker in BROKERS))

        failed = controller(kafka)
        kafka.kill(f"broker-{failed}")
        kafka.wait("another broker is the controller", lambda: controller(kafka) not in (None, failed))
        kafka.await_progress()
        kafka.verify_records()

        def in_sync(topic: str) -> set[str]:
            return set(map(str, json.loads(kafka.data(f"/kafka/brokers/topics/{topic}/partitions/0/state"))["isr"]))

        kafka.wait("the surviving brokers are the in-sync replicas of every topic",
                   lambda: all(in_sync(topic) == set(BROKERS) - {failed} for topic in kafka.children("/kafka/brokers/topics")))


run(main)
