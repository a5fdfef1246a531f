"""Users, tokens and certificates for Klamm and Kafka alike. Keys are made with OpenSSL."""

import base64
import json
import subprocess
import time

import broker as brokers

SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
SECURITY = "org.apache.kafka.common.security"


def openssl(*words, **more):
    return subprocess.run(["openssl", *words], check=True, capture_output=True, **more).stdout


def in_base64(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Provider:
    """An identity provider with one key, as files."""

    def __init__(self, folder):
        self.key = folder / "key.pem"
        self.keys = folder / "jwks.json"
        openssl("genrsa", "-out", self.key, "2048")
        modulus = openssl("rsa", "-in", self.key, "-noout", "-modulus").decode().strip().split("=")[1]
        key = {"kty": "RSA", "kid": "one", "alg": "RS256", "use": "sig", "n": in_base64(bytes.fromhex(modulus))}
        self.keys.write_text(json.dumps({"keys": [{**key, "e": "AQAB"}]}))

    def token(self, **claims):
        now = int(time.time())
        claims = {"iss": "provider", "aud": "klamm", "sub": "alice", "iat": now, "exp": now + 600, **claims}
        head = {"alg": "RS256", "kid": "one", "typ": "JWT"}
        text = ".".join(in_base64(json.dumps(part).encode()) for part in (head, claims))
        signature = openssl("dgst", "-sha256", "-sign", self.key, input=text.encode())
        return f"{text}.{in_base64(signature)}"


class Authority:
    """A certificate authority, as files in a folder."""

    NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")

    def __init__(self, folder, name="ca"):
        self.folder, self.key, self.certificate = folder, folder / f"{name}.key", folder / f"{name}.pem"
        subject = ("-subj", f"/CN={name}", "-addext", "keyUsage=keyCertSign")
        openssl("req", "-x509", *self.NEW_KEY, *subject, "-keyout", self.key, "-out", self.certificate)

    def issue(self, name, user=None, days=1):
        """A file with a key and its certificate for 127.0.0.1. With 0 days, it expires in this second."""
        file = self.folder / f"{name}.pem"
        subject = ("-subj", f"/CN={user or name}", "-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost")
        request = openssl("req", *self.NEW_KEY, *subject, "-keyout", file)
        signer = ("-CA", self.certificate, "-CAkey", self.key, "-copy_extensions", "copy")
        file.write_bytes(file.read_bytes() + openssl("x509", "-req", *signer, "-days", str(days), input=request))
        return file

    def broker_settings(self):
        """The settings of a broker, Klamm or Kafka, that has a certificate of this authority and trusts it."""
        return {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.issue("broker"),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.certificate,
        }


def sasl_settings(listener, password):
    """The settings of a listener with SCRAM, and with PLAIN for alice."""
    own = f"listener.name.{listener.lower()}"
    return {
        "sasl.enabled.mechanisms": ",".join(["PLAIN", *SCRAM]),
        f"{own}.plain.sasl.jaas.config": f'{SECURITY}.plain.PlainLoginModule required user_alice="{password}";',
        **{f"{own}.{name.lower()}.sasl.jaas.config": f"{SECURITY}.scram.ScramLoginModule required;" for name in SCRAM},
    }


def add_scram_user(broker, password):
    """Gives alice a password for both kinds of SCRAM."""
    command = [brokers.klamm_binary(), "user", "set", "alice", "--bootstrap", broker.bootstrap]
    subprocess.run(command, input=password, text=True, check=True, stdout=subprocess.DEVNULL)
