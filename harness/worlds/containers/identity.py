"""Identifies an image by what it runs. Its id does not: Docker's containerd image store gives each build a new one."""

import json
from collections.abc import Mapping
from hashlib import sha256
from typing import Any


def hash_image(image: Mapping[str, Any]) -> str:
    """Returns a hash of the layers and the configuration of an image, from the answer of `docker image inspect`."""
    config = dict[str, Any](image.get("Config") or {})
    config.pop("Image", None)  # the id of its parent
    # Compose labels an image with its own version, and with the name of the project's folder.
    labels = dict[str, str](config.get("Labels") or {})
    config["Labels"] = {name: v for name, v in labels.items() if not name.startswith("com.docker.compose.")}
    # Engines differ in whether they list empty settings.
    content = image["RootFS"].get("Layers"), {name: value for name, value in config.items() if value}
    return f"sha256:{sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()}"
