"""Issues test certificates with openssl."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

HOSTS = "subjectAltName=DNS:localhost,IP:127.0.0.1"
CA = "basicConstraints=critical,CA:TRUE"
KEY_OPTIONS = {
    "P-256": "EC -pkeyopt ec_paramgen_curve:P-256",
    "P-384": "EC -pkeyopt ec_paramgen_curve:P-384",
    "P-521": "EC -pkeyopt ec_paramgen_curve:P-521",
    "RSA": "RSA -pkeyopt rsa_keygen_bits:2048",
    "RSA-1024": "RSA -pkeyopt rsa_keygen_bits:1024",
    "RSA-PSS": "RSA-PSS -pkeyopt rsa_keygen_bits:2048",
    "Ed25519": "ED25519",
    "Ed448": "ED448",
}


def openssl(*arguments: object) -> str:
    done = subprocess.run(["openssl", *map(str, arguments)], capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"openssl {arguments}: {done.stderr}")
    return done.stdout


@dataclass(frozen=True)
class Certificate:
    file: Path
    key: Path
    # The intermediate CAs, its issuer first.
    chain: tuple[Certificate, ...] = ()
    is_root: bool = False

    def text(self) -> str:
        """The certificate and its chain as PEM."""
        return "".join(certificate.file.read_text() for certificate in (self, *self.chain))

    def store(self) -> Path:
        """A PEM key store."""
        path = self.file.with_suffix(".store.pem")
        path.write_text(self.key.read_text() + self.text())
        return path


class Pki:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.serial = directory, 0

    def issue(self, issuer: Certificate | None, *extensions: str, key: str | Path = "P-256", subject: str = "",
              options: str = "", days: int = 2, serial: int = 0) -> Certificate:
        """Creates a certificate, self-signed without an issuer. `key` is a key type or an existing key. `extensions` are
        lines of an openssl configuration, and `options` are arguments of `openssl x509`."""
        self.serial += 1
        file, config = self.directory / f"{self.serial}.pem", self.directory / f"{self.serial}.cnf"
        if isinstance(key, str):
            kind, key = key, self.directory / f"{self.serial}.key"
            openssl("genpkey", "-algorithm", *KEY_OPTIONS[kind].split(), "-out", key)
        config.write_text("\n".join(extensions) + "\n")
        public_key = key.with_suffix(".public")
        if not public_key.exists():
            openssl("pkey", "-in", key, "-pubout", "-out", public_key)
        signer = ["-CA", issuer.file, "-CAkey", issuer.key, "-force_pubkey", public_key] if issuer else ["-key", key]
        openssl("x509", "-new", "-subj", subject or f"/CN=certificate {self.serial}", "-set_serial", serial or self.serial,
                "-days", days, "-out", file, *signer, *(["-extfile", config] if extensions else []), *options.split())
        chain = (issuer, *issuer.chain) if issuer and not issuer.is_root else ()
        return Certificate(file, key, chain, is_root=issuer is None)
