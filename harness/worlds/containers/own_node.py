"""A node in sunder's own image. Its container outlives its program, and nothing else uses its network."""

from string.templatelib import Template

from sunder.harness.worlds.nodes.shell_node import SHARED_FOLDERS, ShellNode


def _change_rules(action: str) -> Template:
    """Adds (-I) or deletes (-D) the rules that silence a kernel. sunder still measures the links, with UDP."""
    return t"""rule() {{ iptables-legacy -w "$@" 2>/dev/null || iptables -w "$@"; }}
rule {action} OUTPUT ! -o lo -p tcp -j DROP && rule {action} OUTPUT ! -o lo -p icmp -j DROP"""


class OwnNode(ShellNode):
    shared_folders = SHARED_FOLDERS

    async def unplug(self) -> None:
        if not self.is_unplugged:
            await self.remote.check_output(_change_rules("-I"))
        self.is_unplugged = True

    async def plug_in(self) -> None:
        """Destroys the sockets first. Otherwise, the kernel would send their FINs again."""
        await self.remote.check_output(t"ss -Ktn state connected >/dev/null\n{_change_rules('-D')}")
