// Command load puts one load of bench/kubernetes on a cluster, with etcd's Go client and mTLS.
//
// It connects and prints "ready". After a line on its input, it runs the load and prints the number of writes. It stays
// connected until its input closes, so that the caller measures neither handshakes nor their end. An error, a failed
// comparison, or a wrong or missing event ends it with code 1.
package main

import (
	"bufio"
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	endpoints = flag.String("endpoints", "", "addresses of the members, separated by commas")
	caFile    = flag.String("cacert", "", "certificate of the CA")
	certFile  = flag.String("cert", "", "certificate of the client")
	keyFile   = flag.String("key", "", "private key of the client")
	mode      = flag.String("mode", "update", "create, update, put, or watch (which writes nothing)")
	callers   = flag.Int("callers", 1, "number of callers")
	rate      = flag.Int("rate", 0, "writes per second of all callers; 0 means as many as possible")
	duration  = flag.Duration("duration", time.Second, "duration of updates and puts")
)

const (
	prefix      = "/registry/pods/"
	objects     = 5120
	objectBytes = 10_000
	putBytes    = 256
	// This part of a value is random; the rest compresses to almost nothing.
	randomPercent = 45
	// An API server has a client and a watch for each kind of resource.
	resources = 60
	patience  = 2 * time.Minute
)

func main() {
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), *duration+patience)
	defer cancel()
	run := prepare(ctx, strings.Split(*endpoints, ","))

	input := bufio.NewReader(os.Stdin)
	fmt.Println("ready")
	must(input.ReadString('\n'))
	fmt.Println(run())
	must(io.Copy(io.Discard, input))
}

// prepare connects, and returns a function that runs the load and counts its writes.
func prepare(ctx context.Context, members []string) func() int64 {
	switch *mode {
	case "create":
		return listAndWatch(ctx, members).createAll
	case "update":
		return listAndWatch(ctx, members).updateAtRandom
	case "put":
		leader := connectToLeader(ctx, members)
		put := func(int) { must(leader.Put(ctx, fmt.Sprint("/small/", rand.N(objects)), value(putBytes))) }
		return func() int64 { return repeat(put) }
	case "watch":
		for n := range resources {
			watch(ctx, connect(members[n%len(members)]), fmt.Sprintf("/registry/resource-%d/", n))
			// An API server does not open its watches at one moment, so timers of the streams would not coincide.
			time.Sleep(10 * time.Millisecond)
		}
		return func() int64 { return 0 }
	}
	log.Fatalf("unknown mode %q", *mode)
	return nil
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func connect(member string) *clientv3.Client {
	files := transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}
	config := clientv3.Config{Endpoints: []string{member}, TLS: must(files.ClientConfig()), Logger: zap.NewNop()}
	return must(clientv3.New(config))
}

func connectToLeader(ctx context.Context, members []string) *clientv3.Client {
	for _, member := range members {
		client := connect(member)
		if status := must(client.Status(ctx, member)); status.Leader == status.Header.MemberId {
			must(client.Get(ctx, prefix))
			return client
		}
	}
	log.Fatal("no member is the leader")
	return nil
}

// watch returns when the member has created the watcher.
func watch(ctx context.Context, client *clientv3.Client, prefix string) clientv3.WatchChan {
	// After a linearizable read, the member has applied all earlier writes, so the watcher gets none of them.
	must(client.Get(ctx, prefix))
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify()}
	responses := client.Watch(clientv3.WithRequireLeader(ctx), prefix, options...)
	if first := <-responses; !first.Created {
		log.Fatalf("cannot watch %s: %v", prefix, first.Err())
	}
	return responses
}

func value(size int) string {
	content := bytes.Repeat([]byte{' '}, size)
	must(cryptorand.Read(content[:size*randomPercent/100]))
	return string(content)
}

func inEachCaller(work func(caller int)) {
	var all sync.WaitGroup
	for caller := range *callers {
		all.Go(func() { work(caller) })
	}
	all.Wait()
}

// repeat lets all callers write until the duration is over. With a rate, the writes are evenly spaced.
func repeat(write func(caller int)) int64 {
	var writes atomic.Int64
	start := time.Now()
	inEachCaller(func(caller int) {
		for turn := caller; time.Since(start) < *duration; turn += *callers {
			if *rate > 0 {
				due := time.Duration(turn) * time.Second / time.Duration(*rate)
				time.Sleep(due - time.Since(start))
			}
			write(caller)
			writes.Add(1)
		}
	})
	return writes.Load()
}
