"""Clients in any language: programs that read requests and write answers as lines of JSON."""
