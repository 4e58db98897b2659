"""The violations of the guarantee that a trial has seen."""

import threading

from servers import say

# What must not happen on a volume of any size.
UNSAFE = ("member-died", "no-shutdown", "restart-failed", "internal-error")


class Findings:
    """Keeps and prints the first finding of each kind."""

    def __init__(self) -> None:
        self.kinds: list[str] = []
        self.lock = threading.Lock()

    def add(self, kind: str, detail: str) -> None:
        with self.lock:
            if kind not in self.kinds:
                self.kinds.append(kind)
                say(f"FOUND {kind}: {detail}")

    def violations(self, is_supported: bool) -> list[str]:
        return [kind for kind in self.kinds if is_supported or kind in UNSAFE]

    def has(self, kind: str) -> bool:
        return kind in self.kinds
