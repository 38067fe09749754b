"""Makes `import sunder` work in the folder above a clone that is named `sunder`.

Python takes the clone for the package there. So this file replaces itself with the real package.
"""

import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

# In a clone with another name, such as `sunder-main`, pytest imports this file under another name.
if __name__ == "sunder":
    _spec = spec_from_file_location(__name__, Path(__file__).parent / "sunder" / "__init__.py")
    assert _spec is not None and _spec.loader is not None
    sys.modules[__name__] = module_from_spec(_spec)
    _spec.loader.exec_module(sys.modules[__name__])
