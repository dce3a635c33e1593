"""Runs the same random runbook on etcd and on `kvorum etcd`: docs/internals/testing/runbooks.md."""
