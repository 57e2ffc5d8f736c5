# Has no token or role: Trellis does not use the Kubernetes API.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "trellis.metadata" (list . (include "trellis.fullname" .) dict (.Values.serviceAccount).annotations) | nindent 2 }}
automountServiceAccountToken: false
