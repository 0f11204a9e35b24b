# The custom resource that `kubectl scale` and autoscalers change. The operator in deploy/operator acts on it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: nethicalclusters.nethical.io
spec:
  group: nethical.io
  scope: Namespaced
  names: { kind: NethicalCluster, plural: nethicalclusters, singular: nethicalcluster, shortNames: [nethical] }
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
        scale:
          specReplicasPath: .spec.replicas
          statusReplicasPath: .status.replicas
          labelSelectorPath: .status.selector
      additionalPrinterColumns:
        - { name: Desired, type: integer, jsonPath: .spec.replicas }
        - { name: Ready, type: integer, jsonPath: .status.readyReplicas }
        - { name: State, type: string, jsonPath: ".status.conditions[0].reason" }
        - { name: Message, type: string, jsonPath: ".status.conditions[0].message" }
      schema:
        openAPIV3Schema:
          description: The Nethical nodes that run in the StatefulSet with the same name.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [replicas, minReplicas, region, domain]
              x-kubernetes-validations:
                - rule: self.replicas >= self.minReplicas
                  message: >-
                    with fewer nodes than spec.minReplicas (the chart's minNodes), the cluster cannot keep all
                    replicas of its data
              properties:
                replicas:
                  description: Number of nodes.
                  type: integer
                  format: int32
                minReplicas:
                  description: Smallest number of nodes with which the cluster meets its survival goal.
                  type: integer
                  format: int32
                  minimum: 1
                region:
                  description: Region of the nodes.
                  type: string
                  x-kubernetes-validations: [{ rule: self == oldSelf, message: the region of a node cannot change }]
                domain:
                  description: DNS domain of the pods, by which the operator recognizes their nodes.
                  type: string
            status:
              type: object
              properties:
                replicas:
                  description: Number of pods, including those whose nodes are still joining or leaving.
                  type: integer
                  format: int32
                readyReplicas:
                  description: Number of ready pods.
                  type: integer
                  format: int32
                selector:
                  description: Label selector of the pods.
                  type: string
                conditions:
                  description: The condition Ready, whose reason is Scaled, Scaling, Replicating, Rebalancing, Blocked or Unavailable.
                  type: array
                  items:
                    type: object
                    properties:
                      type: { type: string }
                      status: { type: string }
                      reason: { type: string }
                      message: { type: string }
                      observedGeneration: { type: integer, format: int64 }
                      lastTransitionTime: { type: string, format: date-time }
