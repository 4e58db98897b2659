"""Members with the chart's settings and memory, a quarter of a core, and the read rate of a cloud volume."""

import os
import re
from pathlib import Path

import network
from servers import COMMANDS, WORK, Server

MEMORY = 512 << 20
CORES = 0.25
READ_BYTES_PER_SECOND = 125_000_000
SETTINGS = ["tickTime=2000", "initLimit=10", "syncLimit=5", "autopurge.purgeInterval=1", "autopurge.snapRetainCount=5",
            "admin.enableServer=false", "4lw.commands.whitelist=*",
            # The real clients share an address.
            "maxClientCnxns=200",
            # Java's default of 50 would drop most of the clients that reconnect together.
            "clientPortListenBacklog=4096"]
JAVA_OPTIONS = ["-Xmx384m", "-Xmn48m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:+ExitOnOutOfMemoryError"]
# The cgroups that `check` has created, by controller.
CGROUPS = dict(zip(("memory", "cpu", "blkio"), map(Path, os.environ["ZK_INTEROP_CGROUPS"].split())))
DEFENCE = re.compile(r"closing client connection: (?!this server is not currently|the client has seen|no connect request)"
                     r"|memory is short|refus(ing|ed) (growth|a write)|log is stalled|starting a handover because"
                     r"|taking nothing from the leader|serving no clients")


class Member(Server):
    def __init__(self, sid: int, kind: str) -> None:
        super().__init__(None, sid, kind)
        self.host = network.address(sid)
        directory = f"{WORK}/{sid}"
        peers = [f"server.{peer}=zk{peer}.fleet.test:2888:3888" for peer in network.MEMBER_IDS]
        own = [f"dataDir={directory}/data", f"clientPort={network.PORT}", f"clientPortAddress={self.host}"]
        self.configure(directory, network.PORT, [*SETTINGS, *own, *peers])
        for group in CGROUPS.values():
            (group / str(sid)).mkdir()
        self.limit_memory()
        self.control("memory.swappiness").write_text("0")
        # Any limit makes version 1 count the socket buffers.
        self.control("memory.kmem.tcp.limit_in_bytes").write_text(str(8 * MEMORY))
        device = os.stat(WORK).st_dev
        disk = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
        self.disk = ((disk.parent if (disk / "partition").exists() else disk) / "dev").read_text().strip()
        self.control("blkio.throttle.read_bps_device").write_text(f"{self.disk} {READ_BYTES_PER_SECOND}")

    def control(self, name: str) -> Path:
        return CGROUPS[name.split(".")[0]] / str(self.sid) / name

    def limit_memory(self, limit: int = MEMORY) -> None:
        self.memory_limit = limit
        self.control("memory.limit_in_bytes").write_text(str(limit))

    def limit_disk_writes(self, bytes_per_second: int | None) -> None:
        self.control("blkio.throttle.write_bps_device").write_text(f"{self.disk} {bytes_per_second or 0}")

    def limit_cpu(self, cores: float | None = CORES, period_us: int = 100_000) -> None:
        self.control("cpu.cfs_period_us").write_text(str(period_us))
        self.control("cpu.cfs_quota_us").write_text(str(round(cores * period_us) if cores else -1))

    def start(self) -> None:
        # Keeps `Server` from looking for duplicate records in gigabytes of logs.
        self.lives.clear()
        super().start()

    def command(self) -> list[str]:
        program = COMMANDS[self.kind]
        if self.kind != "ours":
            program = ["java", *JAVA_OPTIONS, *program[program.index("-cp"):]]
        join = "".join(f"echo $$ >{group}/{self.sid}/cgroup.procs && " for group in CGROUPS.values())
        return ["sh", "-c", join + 'exec "$@"', "sh", *program, f"{self.directory}/zoo.cfg"]

    def memory(self) -> int:
        """What version 2 of cgroups would charge and could not reclaim."""
        own = re.search(r"^rss (\d+)", self.control("memory.stat").read_text(), re.MULTILINE)[1]
        return int(own) + int(self.control("memory.kmem.tcp.usage_in_bytes").read_text())

    def epoch(self) -> int:
        return int(Path(self.directory, "data/version-2/currentEpoch").read_text().split()[0])

    def defences(self) -> int:
        return sum(len(DEFENCE.findall(log.read_text(errors="replace"))) for log in Path(self.directory).glob("log-*-ours"))
