"""Creates key stores and trust stores with openssl and keytool, and lists the settings that use them."""

from __future__ import annotations

import shlex
import subprocess
from dataclasses import dataclass
from pathlib import Path

Settings = dict[str, str]

STORE_PASSWORD, KEY_PASSWORD = "store-secret", "key-secret"
EC = "ec -pkeyopt ec_paramgen_curve:P-256"
CA = "basicConstraints=critical,CA:TRUE"
LEAF = "basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost"
USER = "CN=localhost"
# Subjects in OpenSSL's syntax and string mask, and as Java writes them.
SUBJECTS = [
    (r"/DC=org/O=Acme\, Inc./OU=a\+b/CN=localhost", "utf8only", r"CN=localhost,OU=a\+b,O=Acme\, Inc.,DC=org"),
    ("/CN=localhost+UID=7/emailAddress=a@b", "utf8only", "1.2.840.113549.1.9.1=#1603614062,UID=7+CN=localhost"),
    ("/O=Müller/CN=localhost", "utf8only", "CN=localhost,O=Müller"),
    ("/O=a_b/serialNumber=5/CN=localhost", "default", "CN=localhost,2.5.4.5=#130135,O=a_b"),
]


@dataclass(frozen=True)
class Case:
    """A key store, and the trust store against which a peer verifies it."""

    identity: Settings
    trust: Settings
    principal: str = USER
    # A part of Chronik's message, if it rejects the certificate.
    refusal: str = ""
    java_accepts: bool = True


class Material:
    """A directory of keys, certificates and stores."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def run(self, command: str) -> None:
        subprocess.run(shlex.split(command), cwd=self.directory, check=True, capture_output=True)

    def keytool(self, arguments: str) -> None:
        self.run(f"keytool -J-XX:TieredStopAtLevel=1 -noprompt {arguments}")

    def text(self, *names: str) -> str:
        return "".join((self.directory / name).read_text() for name in names)

    def write(self, name: str, text: str) -> str:
        (self.directory / name).write_text(text)
        return name

    def issue(
        self, name: str, issuer: str, extensions: str = LEAF, key: str = EC, options: str = "", request: str = ""
    ) -> Settings:
        """Write NAME.key, NAME.crt, and both to NAME.pem. Without extensions, OpenSSL 3.0 writes version 1."""
        request = request or f"-subj /CN={name if name.endswith('ca') else 'localhost'}"
        self.run(f"openssl req -new -newkey {key} -nodes -keyout {name}.key -out csr {request}")
        signer = f"-signkey {name}.key" if issuer == name else f"-CA {issuer}.crt -CAkey {issuer}.key"
        options += f" -extfile {self.write('extensions', extensions)}" if extensions else ""
        self.run(f"openssl x509 -req -in csr {signer} {options} -out {name}.crt")
        return self.store("keystore", self.write(f"{name}.pem", self.text(f"{name}.key", f"{name}.crt")), "PEM")

    def store(self, role: str, name: str, kind: str = "", password: str = "") -> Settings:
        settings = {"location": str(self.directory / name), "type": kind, "password": password}
        return {f"ssl.{role}.{field}": value for field, value in settings.items() if value}

    def trusting(self, name: str) -> Settings:
        return self.store("truststore", f"{name}.crt", "PEM")


def certificate_cases(files: Material) -> dict[str, Case]:
    """Certificate versions, trust, algorithms and subjects, in PEM files."""
    issue, trusting, ca = files.issue, files.trusting, files.trusting("ca")
    issue("v1ca", "v1ca", "")
    issue("middleca", "ca", CA)
    issue("deep", "middleca")
    files.write("deep.pem", files.text("deep.key", "deep.crt", "middleca.crt", "ca.crt"))
    files.run(f"openssl req -x509 -newkey {EC} -nodes -keyout self.key -out self.crt -subj /{USER}")
    files.write("self.pem", files.text("self.key", "self.crt"))
    issue("notca", "notca", "basicConstraints=CA:FALSE")
    issue("strangerca", "strangerca", CA)
    cases = {
        "v1": Case(issue("v1", "ca", ""), ca),
        "v1_ca": Case(issue("under_v1", "v1ca", ""), trusting("v1ca")),
        "self_signed": Case(files.store("keystore", "self.pem", "PEM"), trusting("self")),
        "ca_as_leaf": Case(issue("both", "ca", CA), ca),
        "intermediate": Case(files.store("keystore", "deep.pem", "PEM"), ca),
        "trusted_intermediate": Case(files.store("keystore", "deep.pem", "PEM"), trusting("middleca")),
        "trusted_leaf": Case(issue("pinned", "ca"), trusting("pinned")),
        "sha1": Case(issue("sha1", "ca", options="-sha1"), ca, refusal="-sha256"),
        "rsa_1024": Case(issue("short", "ca", key="rsa:1024"), ca, refusal="rsa:2048"),
        "expired": Case(issue("expired", "ca", "", options="-days -1"), ca, refusal="expired", java_accepts=False),
        "untrusted": Case(issue("stranger", "strangerca"), ca, refusal="UnknownIssuer", java_accepts=False),
        "not_a_ca": Case(issue("minted", "notca"), trusting("notca"), refusal="not a CA", java_accepts=False),
    }
    for name, key, options in [
        ("rsa", "rsa:2048", "-sha512"),
        ("rsa_pss_signature", "rsa:2048", "-sigopt rsa_padding_mode:pss"),
        ("p384", "ec -pkeyopt ec_paramgen_curve:P-384", "-sha512"),
        ("p521", "ec -pkeyopt ec_paramgen_curve:P-521", "-sha256"),
        ("ed25519", "ed25519", ""),
        ("rsa_pss_key", "rsa-pss -pkeyopt rsa_keygen_bits:2048", ""),
    ]:
        issue(f"{name}ca", f"{name}ca", CA, key)
        issue(name, f"{name}ca", key=key, options=options)
        # Kafka reads only RSA, DSA and EC keys from PEM.
        files.run(f"openssl pkcs12 -export -in {name}.pem -passout pass:{STORE_PASSWORD} -out {name}.p12")
        cases[name] = Case(files.store("keystore", f"{name}.p12", "PKCS12", STORE_PASSWORD), trusting(f"{name}ca"))
    for index, (subject, mask, principal) in enumerate(SUBJECTS):
        config = files.write("config", f"[req]\nstring_mask={mask}\ndistinguished_name=name\n[name]\n")
        identity = issue(f"subject{index}", "ca", request=f"-config {config} -utf8 -subj '{subject}'")
        cases[f"subject{index}"] = Case(identity, ca, principal)
    return cases


def format_cases(files: Material) -> dict[str, Case]:
    """One certificate in each kind of store."""
    ca, key_password = files.trusting("ca"), {"ssl.key.password": KEY_PASSWORD}
    secret = f"-passout pass:{STORE_PASSWORD}"
    files.run(f"openssl pkcs12 -export -in good.pem -certfile ca.crt -name good {secret} -out new.p12")
    files.run(f"openssl pkcs12 -export -legacy -in good.pem -certfile ca.crt {secret} -out legacy.p12")
    files.run(f"openssl pkcs12 -in new.p12 -passin pass:{STORE_PASSWORD} -nodes -out bags.pem")
    source = f"-importkeystore -srckeystore new.p12 -srcstorepass {STORE_PASSWORD} -srcalias good"
    target = f"-deststorepass {STORE_PASSWORD} -destkeystore"
    files.keytool(f"{source} {target} keys.jks -deststoretype JKS -destkeypass {KEY_PASSWORD}")
    files.keytool(f"{source} {target} keys.jceks -deststoretype JCEKS -destkeypass {KEY_PASSWORD}")
    files.keytool(f"{source} {target} jdk8.p12 -J-Dkeystore.pkcs12.legacy")
    trusted = f"-importcert -alias caroot -file ca.crt -storepass {STORE_PASSWORD} -keystore"
    for store in ("trust.jks -storetype JKS", "trust.p12", "keys.jks", "trust8.p12 -J-Dkeystore.pkcs12.legacy"):
        files.keytool(f"{trusted} {store}")
    # The procedure of Kafka's manual, in a store that has a second key.
    own = f"-storepass {STORE_PASSWORD} -keystore manual.p12"
    files.keytool(f"-genkeypair -alias localhost -keyalg RSA -dname {USER} {own}")
    files.keytool(f"-genkeypair -alias old -keyalg DSA -dname CN=old {own}")
    files.keytool(f"-certreq -alias localhost -file csr {own}")
    files.run("openssl x509 -req -in csr -CA ca.crt -CAkey ca.key -out manual.crt")
    files.keytool(f"{trusted} manual.p12")
    files.keytool(f"-importcert -alias localhost -file manual.crt {own}")
    files.keytool(f"-genkeypair -keyalg RSASSA-PSS -dname {USER} -storepass {STORE_PASSWORD} -keystore self.p12")
    files.run(f"openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in good.key -passout pass:{KEY_PASSWORD} -out pbes1.key")

    def keys(name: str, kind: str = "") -> Settings:
        return files.store("keystore", name, kind, STORE_PASSWORD)

    def trust(name: str, kind: str = "") -> Settings:
        return files.store("truststore", name, kind, STORE_PASSWORD)

    def inline(key: str, line_end: str) -> Case:
        def value(name: str) -> str:
            return files.text(name).strip().replace("\n", line_end)

        identity = {"ssl.keystore.key": value(key), "ssl.keystore.certificate.chain": value("good.crt")}
        identity |= {"ssl.keystore.type": "PEM"} | (key_password if key == "pbes1.key" else {})
        return Case(identity, {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": value("ca.crt")})

    files.write("windows.pem", "\ufeff" + files.text("good.pem").replace("\n", "\r\n  "))
    return {
        "jks": Case(keys("keys.jks") | key_password, trust("trust.jks")),
        "jks_trust_without_password": Case(keys("new.p12", "PKCS12"), files.store("truststore", "trust.jks")),
        "jceks": Case(keys("keys.jceks", "JCEKS") | key_password, trust("trust.p12", "PKCS12")),
        "jks_as_pkcs12": Case(keys("keys.jks", "PKCS12") | key_password, trust("trust.jks", "PKCS12")),
        "pkcs12_as_jks": Case(keys("new.p12", "JKS"), trust("trust.p12", "JKS")),
        "pkcs12_openssl_legacy": Case(keys("legacy.p12", "PKCS12"), ca),
        "pkcs12_jdk8": Case(keys("jdk8.p12", "pkcs12"), trust("trust8.p12", "pkcs12")),
        "kafka_manual": Case(keys("manual.p12"), trust("trust.p12")),
        "key_store_as_trust_store": Case(keys("self.p12"), trust("self.p12")),
        "bag_attributes": Case(files.store("keystore", "bags.pem", "PEM"), ca),
        "bom_crlf_indentation": Case(files.store("keystore", "windows.pem", "PEM"), ca),
        "inline_on_one_line": inline("good.key", " "),
        "inline_with_escapes": inline("good.key", "\\n"),
        "inline_continued_encrypted": inline("pbes1.key", " \\\n    "),
    }
