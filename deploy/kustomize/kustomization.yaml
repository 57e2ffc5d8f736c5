# The chart's objects with its default values, for use without Helm. In an overlay:
#
#   resources: [path/to/deploy/kustomize]
#   namespace: jobs
#   images: [{name: trellis, newName: registry.example/trellis, newTag: 0.10.0}]
#
# To change a setting, patch the TRELLIS_* variables of the container `trellis`. Unlike Helm, Kustomize runs no checks
# before an upgrade. The base has no PriorityClass, so patch the pods' priorityClassName to one above the applications'.
resources: [trellis.yaml]
configurations: [names.yaml]
