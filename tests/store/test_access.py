"""Each token gives access to certain pages of the HTTP API, and to no others."""

from cluster import Cluster
from scenes import scene
from test_scenes import play


@scene(play, client_token="client", admin_token="admin")
async def test_each_token_opens_its_pages_and_forwarded_writes_need_none(c: Cluster) -> None:
    pages = {"/ping": "", "/kv/b/k": "c", "/status": "c", "/metrics": "c", "/admin/hints": "a"}
    for shown, opens in (("", {""}), ("client", {"", "c"}), ("admin", {"", "c", "a"}), ("wrong", {""})):
        head = f"Authorization: Bearer {shown}\r\n" if shown else ""
        for page, needs in pages.items():
            allowed = (await c.ask("n1", "GET", page, head=head)).status != 401
            assert allowed == (needs in opens), (shown, page)
        for node in ("n1", "n2", "n3", "n4", "n5"):
            status = (await c.ask(node, "PUT", "/kv/b/k2", b"x", head=head)).status
            assert status == (204 if "c" in opens else 401)
