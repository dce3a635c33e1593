// Command caller puts keys with etcd's Go client until its input closes. bench/callers.py runs it, and describes its output.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	endpoints = flag.String("endpoints", "", "addresses of the members, separated by commas")
	timeout   = flag.Duration("timeout", 5*time.Second, "deadline of a put")
	interval  = flag.Duration("interval", 0, "pause of a caller between its puts")
	callers   = flag.Int("callers", 1, "number of callers")
	clients   = flag.Int("clients", 1, "number of clients that the callers share")
	size      = flag.Int("bytes", 100, "size of a value")
	overlap   = flag.Bool("overlap", false, "start the next put without waiting for the last")
	compacts  = flag.Bool("compact", false, "compact the history every second")
	creates   = flag.Bool("create", false, "put a new key each time")
	compared  = flag.String("compare", "", "put in a transaction that compares all keys with this prefix")
)

// Without this pause, callers that are refused would take the processor from the members.
const failurePause = 10 * time.Millisecond

func main() {
	flag.Parse()
	running, stop := context.WithCancel(context.Background())
	var shared []*clientv3.Client
	for range *clients {
		shared = append(shared, connect())
	}
	var all sync.WaitGroup
	for caller := range *callers {
		all.Go(func() { call(running, shared[caller%len(shared)], caller) })
	}
	if *compacts {
		go compact(connect())
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	stop()
	all.Wait()
}

func connect() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(*endpoints, ","), Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// call makes at least one put, and returns when all of its puts have ended.
func call(running context.Context, client *clientv3.Client, caller int) {
	// Random bytes cannot be compressed.
	random := make([]byte, *size)
	rand.Read(random)
	value := string(random)
	var overlapping sync.WaitGroup
	for number := 0; number == 0 || running.Err() == nil; number++ {
		name := number
		if !*creates {
			name %= 4
		}
		key := fmt.Sprintf("go/%d/%d/%d", *size, caller, name)
		if *overlap {
			overlapping.Go(func() { put(client, caller, key, value) })
		} else {
			put(client, caller, key, value)
		}
		time.Sleep(*interval)
	}
	overlapping.Wait()
}

func put(client *clientv3.Client, caller int, key, value string) {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	start := time.Now().UnixMicro()
	err := write(ctx, client, key, value)
	end := time.Now().UnixMicro()
	if err == nil {
		fmt.Println(caller, start, end, "ok")
		return
	}
	fmt.Printf("%d %d %d %q\n", caller, start, end, err)
	time.Sleep(failurePause)
}

func write(ctx context.Context, client *clientv3.Client, key, value string) error {
	if *compared == "" {
		_, err := client.Put(ctx, key, value)
		return err
	}
	allExist := clientv3.Compare(clientv3.ModRevision(*compared), ">", 0).WithPrefix()
	_, err := client.Txn(ctx).If(allExist).Then(clientv3.OpPut(key, value)).Commit()
	return err
}

// compact keeps a long load within the quota. If a round fails, the next one does its work.
func compact(client *clientv3.Client) {
	for range time.Tick(time.Second) {
		ctx, cancel := context.WithTimeout(context.Background(), *timeout)
		if answer, err := client.Get(ctx, "none", clientv3.WithSerializable()); err == nil {
			_, _ = client.Compact(ctx, answer.Header.Revision)
		}
		cancel()
	}
}
