// Command application writes, watches, renews a lease and takes locks with etcd's Go client, in its default settings.
// It prints each success and each failure as a line of JSON, which tests/regions/go_client.py judges.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"io"
	"log"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	endpoint = flag.String("endpoint", "", "URL of the load balancer")
	caFile   = flag.String("cacert", "", "CA certificate")
	certFile = flag.String("cert", "", "client certificate")
	keyFile  = flag.String("key", "", "key of the client certificate")
	user     = flag.String("user", "", "user to authenticate as")
	password = flag.String("password", "", "password of the user")
	ttl      = flag.Int("ttl", 10, "TTL of the leases, in seconds")
)

// The time between two steps of an activity.
const interval = 50 * time.Millisecond

type report struct {
	Activity string  `json:"activity"`
	Time     float64 `json:"time"`
	Cluster  uint64  `json:"cluster"`
	Revision int64   `json:"revision"`
	Error    string  `json:"error"`
}

// A logger keeps the lines of concurrent activities apart.
var output = log.New(os.Stdout, "", 0)

func (r report) print() {
	r.Time = float64(time.Now().UnixMicro()) / 1e6
	line, err := json.Marshal(r)
	if err != nil {
		log.Fatal(err)
	}
	output.Print(string(line))
}

// An activity runs until its first failure, and calls succeeded after each step.
type activity func(ctx context.Context, client *clientv3.Client, succeeded func(*pb.ResponseHeader)) error

func repeat(name string, run activity, client *clientv3.Client) {
	succeeded := func(header *pb.ResponseHeader) {
		report{Activity: name, Cluster: header.ClusterId, Revision: header.Revision}.print()
	}
	for range time.Tick(interval) {
		ctx, cancel := context.WithCancel(context.Background())
		err := run(ctx, client, succeeded)
		cancel()
		report{Activity: name, Error: err.Error()}.print()
	}
}

func connect() *clientv3.Client {
	files := transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}
	tls, err := files.ClientConfig()
	if err != nil {
		log.Fatal(err)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}, TLS: tls, Username: *user, Password: *password})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func main() {
	flag.Parse()

	shared := connect()
	go repeat("writer", write, shared)
	go repeat("watcher", watch, shared)
	go repeat("holder", holdLock, shared)
	go repeat("contender", contend, shared)

	// These have connections of their own, which no other activity moves or logs in again.
	go repeat("lone watcher", watch, connect())
	go repeat("lone lease", renewLease, connect())
	go repeat("lone contender", contend, connect())

	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
}
