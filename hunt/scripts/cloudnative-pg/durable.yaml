# PostgreSQL with four instances. Each commit waits for two replicas, and the operator promotes a replica only if it certainly has all commits.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: pg}
spec:
  instances: 4
  smartShutdownTimeout: 0
  storage: {size: 1Gi}
  postgresql:
    pg_hba: ["host all all all trust"]
    synchronous: {method: any, number: 2, failoverQuorum: true}
