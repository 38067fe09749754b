"""sunder uses the engine that `docker` uses."""

import json
import socket
import ssl
import subprocess
import sys
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from sunder.harness.worlds.containers.endpoint import LOCAL, Endpoint, Tls, find_endpoint
from sunder.harness.worlds.containers.engine import NoEngine, engine, open_engine, take_socket


@pytest.fixture(autouse=True)
def config(monkeypatch, tmp_path):
    """The user has the context `rootless`, and no config.json. Nothing listens on its socket."""
    for name in ("HOST", "CONTEXT", "TLS", "TLS_VERIFY", "CERT_PATH"):
        monkeypatch.setenv(f"DOCKER_{name}", "")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    add_context(tmp_path, "rootless", f"unix://{tmp_path}/own.sock")
    return tmp_path


def add_context(config, name, host):
    """Returns the folder for its certificates."""
    digest = sha256(name.encode()).hexdigest()
    (folder := config / "contexts/meta" / digest).mkdir(parents=True)
    (folder / "meta.json").write_text(json.dumps({"Name": name, "Endpoints": {"docker": {"Host": host}}}))
    return config / "contexts/tls" / digest / "docker"


def use(config, name):
    (config / "config.json").write_text(json.dumps({"currentContext": name}))


@pytest.mark.parametrize("name", ["", "default", None])
def test_no_current_context_means_the_default_engine(config, name):
    use(config, name)
    assert find_endpoint() == Endpoint(LOCAL)


def test_the_engine_is_that_of_the_current_context(config):
    use(config, "rootless")
    with pytest.raises(NoEngine, match=f"answers at unix://{config}/own.sock"):
        engine()


def test_a_later_change_of_the_context_moves_neither_this_process_nor_its_children(config):
    use(config, "rootless")
    first = find_endpoint()
    use(config, "default")
    assert find_endpoint() == first
    assert subprocess.check_output("echo $DOCKER_CONTEXT", shell=True) == b"rootless\n"


def test_the_variables_win_and_the_host_wins_among_them(config, monkeypatch):
    monkeypatch.setenv("DOCKER_CONTEXT", "rootless")
    assert find_endpoint().socket == f"{config}/own.sock"
    monkeypatch.setenv("DOCKER_HOST", "unix:///other.sock")
    assert find_endpoint().socket == "/other.sock"


def test_a_context_with_certificates_uses_tls(config, monkeypatch):
    (folder := add_context(config, "far", "tcp://far:2376")).mkdir(parents=True)
    monkeypatch.setenv("DOCKER_CONTEXT", "far")
    assert find_endpoint() == Endpoint("tcp://far:2376", Tls(folder, verifies=True))


def test_a_missing_context_does_not_mean_the_default_engine(config):
    use(config, "gone")
    with pytest.raises(NoEngine, match="context gone does not exist"):
        engine()


def test_an_unknown_kind_of_address_is_refused(monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", "npipe:////./pipe/docker_engine")
    with pytest.raises(NoEngine, match="use unix://, tcp:// or ssh://"):
        engine()


class EchoEngine(BaseHTTPRequestHandler):
    """Knows its version, and runs `cat` as every command."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"ApiVersion": "1.41"}')

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(101)
        self.end_headers()
        self.wfile.write(self.rfile.readline())

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), EchoEngine) as made:
        yield made
        made.shutdown()


def serve(server):
    Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()


def echo(text):
    with open_engine() as client, take_socket(client.api.exec_start("cat", socket=True)) as shell:
        assert type(shell) is socket.socket
        shell.settimeout(30)
        shell.sendall(text)
        return shell.recv(100)


def make_certificate(folder):
    folder.mkdir(exist_ok=True)
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
    command = (
        f"openssl req -x509 {key} -subj /CN=engine -addext subjectAltName=IP:127.0.0.1 && cp cert.pem ca.pem"
    )
    subprocess.run(command, shell=True, cwd=folder, check=True, capture_output=True)


def test_a_shell_works_through_tls_and_a_strange_certificate_is_refused(server, config, monkeypatch):
    make_certificate(config)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(config / "cert.pem", config / "key.pem")
    context.load_verify_locations(config / "ca.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    server.socket = context.wrap_socket(server.socket, server_side=True)
    serve(server)
    monkeypatch.setenv("DOCKER_HOST", f"tcp://127.0.0.1:{server.server_port}")
    monkeypatch.setenv("DOCKER_TLS_VERIFY", "1")
    assert echo(b"hello\n") == b"hello\n"

    make_certificate(config / "other")
    monkeypatch.setenv("DOCKER_CERT_PATH", str(config / "other"))
    with pytest.raises(NoEngine, match="certificate verify failed"):
        engine()


SSH = """#!{python} -S
import os, select, socket, sys
if sys.argv[-9:] != "-l me -p 22 -- far docker system dial-stdio".split():
    sys.exit("Host key verification failed.")
engine = socket.create_connection(("127.0.0.1", {port})).detach()
while part := os.read(source := select.select([0, engine], [], [])[0][0], 4096):
    os.write(1 if source else engine, part)
"""


def test_a_shell_works_through_ssh_and_its_refusal_is_passed_on(server, config, monkeypatch):
    serve(server)
    (config / "ssh").write_text(SSH.format(python=sys.executable, port=server.server_port))
    (config / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(config), prepend=":")
    monkeypatch.setenv("DOCKER_HOST", "ssh://me@far:22")
    assert echo(b"hello\n") == b"hello\n"

    monkeypatch.setenv("DOCKER_HOST", "ssh://stranger")
    with pytest.raises(NoEngine, match=r"ssh://stranger \(Host key verification failed"):
        engine()
