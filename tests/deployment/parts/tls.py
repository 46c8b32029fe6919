"""Runs the chart with TLS from a secret and with users, renews the certificate, and enables TLS on a running cluster."""
import socket, ssl
from clients import Client, http_get, redis
from release import Release
from support import check, run, same, until


def create_secret(release, name, pki, certificate):
    manifest = release.kubectl("create", "secret", "generic", name, f"--from-file=ca.crt={pki}/ca.crt", f"--from-file=tls.crt={pki}/{certificate}.crt",
                               f"--from-file=tls.key={pki}/{certificate}.key", "--dry-run=client", "--output=json")
    release.kubectl("apply", "--filename=-", stdin=manifest)


def create_certificates(world, release):
    pki = world.work / f"pki-{release.namespace}"
    run(world.binary, "certificate", "new-authority", "--dir", pki)
    run(world.binary, "certificate", "new", "raftkv", "--node", "--dir", pki, "--host", f"*.{release.domain},raftkv.{release.namespace}.svc,{release.service}")
    run(world.binary, "certificate", "new", "admin", "--dir", pki)
    create_secret(release, "raftkv-tls", pki, "raftkv")
    create_secret(release, "raftkv-admin", pki, "admin")
    return pki


def served_certificate(host, context):
    with context.wrap_socket(socket.create_connection((host, 7400), timeout=10), server_hostname=host) as connection:
        return connection.getpeercert(binary_form=True)


def test(world):
    release = Release(world, "tls")
    pki = create_certificates(world, release)
    plain = release.client
    client = release.client = Client(world.binary, endpoints=f"{release.service}:7400", tls_ca=pki / "ca.crt", tls_cert=pki / "admin.crt")
    context = ssl.create_default_context(cafile=pki / "ca.crt")
    context.load_cert_chain(pki / "admin.crt", pki / "admin.key")
    backups = release.create_claim("backups")

    with check("first start with TLS"):
        release.install("tls.secretName=raftkv-tls", "client.tlsSecretName=raftkv-admin", "redis.enabled=true", "etcd.enabled=true",
                        "backup.enabled=true", "backup.claimName=backups")
        release.await_healthy(3)
        release.helm("test", "raftkv")
        release.execute("status")
        same(plain.attempt("get", "hello").returncode, 7)

    with check("the Redis, etcd and admin ports with TLS"):
        same(redis(release.service, 7403, "SET", "redis", "1", tls=context), "OK")
        run("etcdctl", f"--endpoints=https://{release.service}:7405", f"--cacert={pki}/ca.crt", f"--cert={pki}/admin.crt", f"--key={pki}/admin.key",
            "endpoint", "health", "--cluster")
        same(http_get(f"https://raftkv-0.{release.domain}:7402/metrics", tls=context)[0], 200)
        same(http_get(f"http://raftkv-0.{release.domain}:7402/metrics")[0], 403)

    with check("a renewed secret takes effect without a restart"), client.writing():
        run(world.binary, "certificate", "new", "raftkv", "--node", "--force", "--dir", pki)
        create_secret(release, "raftkv-tls", pki, "raftkv")
        renewed = ssl.PEM_cert_to_DER_cert((pki / "raftkv.crt").read_text())
        for pod in release.pods().values():
            pod.write_secrets()
            until("the new certificate", lambda: served_certificate(pod.interface.hostname, context) == renewed)

    with check("3 to 5 nodes with TLS and users"), client.writing():
        (pki / "password").write_text("a-long-enough-password")
        for user in "admin", "backup":
            client.run("user", "add", user, "--new-password-file", pki / "password")
            client.run("user", "grant", user, "admin", "")
        client.run("user", "revoke", "default", "read,write", "")
        release.upgrade("replicas=5")
        release.await_healthy(5)
        same(len(release.history()), 5)

    with check("kubectl exec needs a login once `default` is restricted"):
        same(release.attempt("member", "remove", "4", "--dry-run").returncode, 7)
        release.execute("member", "remove", "4", "--dry-run", "--user", "admin", env={"RAFTKV_PASSWORD": "a-long-enough-password"})

    with check("backups with a certificate, and with a password"):
        release.back_up()
        run(world.binary, "certificate", "new", "nobody", "--dir", pki)
        create_secret(release, "raftkv-nobody", pki, "nobody")
        release.kubectl("create", "secret", "generic", "login", "--from-literal=username=backup", f"--from-file=password={pki}/password")
        release.upgrade("client.tlsSecretName=raftkv-nobody", "client.loginSecretName=login")
        release.back_up()
        same(len(list(backups.glob("*.snap"))), 2)
    release.assert_no_crashes()
    release.uninstall()

    with check("TLS is enabled on a running cluster"):
        release = Release(world, "enable")
        pki = create_certificates(world, release)
        release.install("insecure=true")
        release.await_healthy(3)
        with release.client.writing():
            for mode in "accept", "prefer":
                release.upgrade("tls.secretName=raftkv-tls", f"tls.mode={mode}")
                release.await_healthy(3)
        release.client.env |= {"RAFTKV_TLS_CA": f"{pki}/ca.crt", "RAFTKV_TLS_CERT": f"{pki}/admin.crt"}
        with release.client.writing():
            release.upgrade("tls.mode=require", "insecure=false")
            release.await_healthy(3)
        release.assert_no_crashes()
