# Pods build their peer addresses from two annotations. This applies namePrefix and nameSuffix to them.
nameReference:
  - kind: Service
    fieldSpecs:
      # The client Service has the same name as the StatefulSet.
      - {kind: StatefulSet, path: spec/template/metadata/annotations/trellis-statefulset}
      - {kind: StatefulSet, path: spec/template/metadata/annotations/trellis-peers}
