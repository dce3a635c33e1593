# Where clients find the members that are ready: gRPC on 8080; REST, /health, /status and /metrics on 9090.
apiVersion: v1
kind: Service
metadata:
  name: raft-kv-service
  labels:
    app: raft-kv-store
spec:
  type: LoadBalancer
  # The members have neither TLS nor a login, so only private networks may reach them.
  loadBalancerSourceRanges: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]
  selector:
    app: raft-kv-store
  ports:
    - name: grpc
      port: 8080
      targetPort: grpc
    - name: http
      port: 9090
      targetPort: http
