# PostgreSQL with three instances. Everybody in the cluster may connect to it, so use it only for tests.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: pg}
spec:
  instances: 3
  storage: {size: 1Gi}
  postgresql:
    pg_hba: ["host all all all trust"]
