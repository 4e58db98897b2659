"""Kubernetes' control plane: etcd, the API server with RBAC, and the controller manager."""

import http.client
import json
import os
import shlex
import ssl
import subprocess
import threading
import time
import urllib.request

NAMESPACE = "shop"
NETWORK = "10.213"
SERVER = f"https://{NETWORK}.0.1:6443"
CONTROLLERS = "namespace,statefulset,deployment,replicaset,job,cronjob,disruption,serviceaccount,garbagecollector,root-ca-cert-publisher"


def shell(script):
    subprocess.run(["bash", "-ec", script], check=True)


def wait_until(what, condition, seconds=300):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)
    return result


def get(url, context=None):
    """The body of a successful reply, or None."""
    try:
        return urllib.request.urlopen(url, timeout=5, context=context).read().decode()
    except OSError:
        return None


def run(*command, **options):
    words = [str(word) for word in command]
    return subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, **options)


def succeeds(result):
    assert result.returncode == 0, f"{result.args} exited with {result.returncode}:\n{result.stdout}"
    return result.stdout


def fails(result, reason):
    assert result.returncode != 0 and reason in result.stdout, f"{result.args} should fail with {reason!r}:\n{result.stdout}"


class Cluster:
    def __init__(self, work):
        self.work = work
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        os.environ |= {"HOME": str(work), "KUBECONFIG": str(work / "kubeconfig")}
        shell(f"""cd {shlex.quote(str(work))}
            ip link add name pods up address 02:00:00:00:00:01 type bridge
            ip address add {NETWORK}.0.1/16 dev pods
            openssl genrsa -out accounts.key 2048
            echo test,admin,1,system:masters >tokens.csv""")
        self.spawn("etcd", "--data-dir=etcd")
        self.spawn(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=.", "--token-auth-file=tokens.csv",
            f"--advertise-address={NETWORK}.0.1", "--service-cluster-ip-range=10.214.0.0/24", "--authorization-mode=RBAC",
            "--service-account-issuer=test", "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key", "--disable-admission-plugins=StorageObjectInUseProtection",
            # As on OpenShift.
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
        )
        self.context = ssl._create_unverified_context()
        # A handshake per request would take much of the time of a small machine.
        self.connection, self.lock = http.client.HTTPSConnection(SERVER.removeprefix("https://"), context=self.context), threading.Lock()
        wait_until("the API server is ready", lambda: get(self.request("/readyz"), self.context))
        (work / "kubeconfig").write_text(json.dumps({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": "test"}}],
        }))
        (work / "kubeconfig").chmod(0o600)
        self.spawn(
            "kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0",
            "--root-ca-file=apiserver.crt", f"--controllers={CONTROLLERS}", "--namespace-sync-period=20s",
        )
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def spawn(self, *command):
        with (self.work / f"{command[0]}.log").open("w") as log:
            subprocess.Popen(command, cwd=self.work, stdout=log, stderr=log)

    def request(self, path, body=None, method=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer test", "Content-Type": kind}
        return urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)

    def api(self, path, body=None, method=None):
        """Gets an object, or posts `body`. Returns None if the object does not exist, or has been replaced."""
        request = self.request(path, body, method)
        with self.lock:
            self.connection.request(request.get_method(), path, request.data, request.headers)
            reply = self.connection.getresponse()
            text = reply.read().decode()
        if reply.status in (404, 409):
            return None
        assert reply.status < 300, f"{path}: {text}"
        return json.loads(text)

    def core(self, path, body=None, method=None):
        return self.api(f"/api/v1/namespaces/{NAMESPACE}/{path}", body, method)

    def apps(self, path):
        return self.api(f"/apis/apps/v1/namespaces/{NAMESPACE}/{path}")
