"""The tests that k8s_check.py runs on a real Kubernetes cluster."""
