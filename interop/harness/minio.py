"""Sets up buckets and restricted keys in a MinIO on loopback, by signed requests of its root user."""
import base64
import hashlib
import hmac
import json
import re
import urllib.parse
import urllib.request
from datetime import UTC, datetime
from typing import Any

PORT, ROOT, ROOT_SECRET = 9000, "root", "the-secret-of-root"
# A key of its built-in KMS, without which it refuses to encrypt.
VARIABLES = {"MINIO_ROOT_USER": ROOT, "MINIO_ROOT_PASSWORD": ROOT_SECRET, "MINIO_KMS_SECRET_KEY": f"backups:{base64.b64encode(bytes(32)).decode()}",
             "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}


def request(method: str, path: str, body: bytes = b"", service: str = "s3", **own: str) -> str:
    """Signature version 4. A query must be in canonical form, and `_` in a header's name stands for `-`."""
    now, digest = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ"), hashlib.sha256(body).hexdigest()
    headers = {"host": f"127.0.0.1:{PORT}", "x-amz-date": now, "x-amz-content-sha256": digest, **{name.replace("_", "-"): own[name] for name in own}}
    names, scope = sorted(headers), f"{now[:8]}/us-east-1/{service}/aws4_request"
    canonical = "\n".join([method, *path.partition("?")[::2], *(f"{name}:{headers[name]}" for name in names), "", ";".join(names), digest])
    key = f"AWS4{ROOT_SECRET}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"]:
        key = hmac.digest(key, part.encode(), "sha256")
    headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={ROOT}/{scope}, SignedHeaders={';'.join(names)}, Signature={key.hex()}"
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{PORT}{path}", body, headers, method=method), timeout=30) as response:
        return f"{response.headers}{response.read().decode(errors='replace')}"


def create_locked_bucket(name: str) -> bool:
    """Each version of an object is kept for a day, and each put needs a checksum."""
    request("PUT", f"/{name}", x_amz_bucket_object_lock_enabled="true")
    rule = b"<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    body = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>%s</ObjectLockConfiguration>" % rule
    request("PUT", f"/{name}?object-lock=", body, content_md5=base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode())
    return True


def session_keys(statements: list[dict[str, Any]]) -> str:
    """A credentials file with a session token, whose keys have only this policy."""
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    form = urllib.parse.urlencode({"Action": "AssumeRole", "Version": "2011-06-15", "Policy": policy})
    answer = dict(re.findall(r"<(\w+)>([^<]+)<", request("POST", "/", form.encode(), "sts", content_type="application/x-www-form-urlencoded")))
    return f"[default]\naws_access_key_id = {answer['AccessKeyId']}\naws_secret_access_key = {answer['SecretAccessKey']}\naws_session_token = {answer['SessionToken']}\n"
