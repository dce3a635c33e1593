# The commands of the Makefile, for those who use Task (https://taskfile.dev).
version: '3'

tasks:
  build:
    desc: "build bin/kvorum, and bin/raft-kv-store beside it"
    cmd: make build
  run:
    desc: "run one member: gRPC on 8080, HTTP on 9090, data in data/single"
    interactive: true
    cmd: make run
  run-cluster:
    desc: "start three members: gRPC on 8081-8083, HTTP on 9091-9093, data and logs in data/cluster"
    cmd: make run-cluster
  stop-cluster:
    desc: "stop what run-cluster started, and nothing else"
    cmd: make stop-cluster
  run1:
    desc: "run the first member of .env1, which makes a cluster of one"
    interactive: true
    cmd: make run1
  run2:
    desc: "run the member of .env2, which joins through .env1's"
    interactive: true
    cmd: make run2
  run3:
    desc: "run the member of .env3, which joins through .env1's"
    interactive: true
    cmd: make run3
  test:
    desc: "run all tests"
    cmd: make test
  run-test:
    desc: "the same as test"
    cmd: make run-test
  ui:
    desc: "serve the live page of the members on http://localhost:3000"
    interactive: true
    cmd: make ui
  send:
    desc: "write 10000 random pairs to the leader, or as many as in: task send -- 500"
    cmd: make send {{if .CLI_ARGS}}N={{.CLI_ARGS}}{{end}}
  docker-up:
    desc: "start five members in containers: HTTP on 7001-7005, gRPC on 8001-8005"
    cmd: make docker-up
  docker-down:
    desc: "stop the containers; their data stays in volumes"
    cmd: make docker-down
  docker-build:
    desc: "build the images kvorum:latest, kvorum:etcd and raft-kv-store:latest"
    cmd: make docker-build
  packages:
    desc: "make static programs, .deb, .rpm, images and crates in target/packages"
    cmd: make packages
  deploy:
    desc: "deploy three members and Prometheus to the current Kubernetes context"
    cmd: make deploy
  status:
    desc: "show the pods and the service"
    cmd: make status
  logs:
    desc: "follow the logs of the pods"
    interactive: true
    cmd: make logs
  clean:
    desc: "remove what was built, and the data of run, run-cluster and run1-run3"
    cmd: make clean
  clean-k8s:
    desc: "remove the deployment with its volumes: THE DATA IS GONE"
    cmd: make clean-k8s
