"""A node in sunder's own image. Its container outlives its program, and nothing else uses its network."""

from sunder.harness.worlds.nodes.shell_node import SHARED_FOLDERS, ShellNode

RULES = """\
rule() {{ iptables-legacy -w "$@" 2>/dev/null || iptables -w "$@"; }}
rule {0} OUTPUT ! -o lo -p tcp -j DROP && rule {0} OUTPUT ! -o lo -p icmp -j DROP"""
"""Adds or deletes the rules that silence a kernel. sunder still measures the links, with UDP."""


class OwnNode(ShellNode):
    shared_folders = SHARED_FOLDERS

    async def unplug(self) -> None:
        if not self.is_unplugged:
            await self.remote.check_output(RULES.format("-I"))
        self.is_unplugged = True

    async def plug_in(self) -> None:
        """Destroys the sockets first. Otherwise, the kernel would send their FINs again."""
        await self.remote.check_output(f"ss -Ktn state connected >/dev/null\n{RULES.format('-D')}")
