"""A node of a small store: `late_server.py PRIMARY SECONDS`, with `-` as the primary's own first argument.

The primary keeps a log. The other nodes forward writes, and answer reads from their copy. After a restart, they wait for
SECONDS before they pull the log again.
"""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

PORT = 8000
primary = sys.argv[1] if __name__ == "__main__" else "-"
log: list[Any] = []
data: dict[str, Any] = {}


async def forward(request: Any) -> Any:
    reader, writer = await asyncio.open_connection(primary, PORT, limit=1 << 28)
    writer.write(json.dumps(request).encode() + b"\n")
    try:
        return json.loads(await reader.readline())
    finally:
        writer.close()


async def execute(f: str, key: Any, value: Any = None) -> Any:
    if f != "put":
        return log[key:] if f == "pull" else data.get(key)
    if primary != "-":
        return await forward([f, key, value])
    data[key] = value
    return log.append([key, value])


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while line := await reader.readline():
        writer.write(json.dumps(await execute(*json.loads(line))).encode() + b"\n")
    writer.close()


async def main() -> None:
    server = await asyncio.start_server(serve, "0.0.0.0", PORT)
    started = Path("started")
    await asyncio.sleep(float(sys.argv[2]) * started.exists())
    started.touch()
    while primary != "-":
        try:
            log.extend(entries := await forward(["pull", len(log)]))
            data.update(entries)
        except OSError:  # the primary has not started yet
            pass
        await asyncio.sleep(0.02)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
