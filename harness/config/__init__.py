"""Settings, options and standard presets."""
