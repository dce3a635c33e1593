// Steps times requests with the official client, for bench/shapes: `steps ENDPOINT`.
//
// It reads one step from each line of its input, and prints a result for each, both as JSON. bench/shape_list.py describes the
// fields of a step. Any error ends the program.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	stepTimeout  = 30 * time.Minute
	folders      = 200
	leaseSeconds = 3
	expiryPoll   = 20 * time.Millisecond
)

type step struct {
	Kind, Key                          string
	Calls, Callers, Keys, Batch, Bytes int
	Stride, Events                     int
	Limit, Revision                    int64
	Options                            []string
}

type result struct {
	Seconds float64 `json:"seconds"`
	// Answer sums up the responses, and must not depend on the server.
	Answer int64 `json:"answer"`
}

var namedOptions = map[string][]clientv3.OpOption{
	"prefix":  {clientv3.WithPrefix()},
	"prev_kv": {clientv3.WithPrevKV()},
	"first":   clientv3.WithFirstKey(),
	"last":    clientv3.WithLastKey(),
	"oldest":  clientv3.WithFirstCreate(),
}

// text is the source of all values. LZ4 compresses it to about a half.
var text = func() string {
	var fields strings.Builder
	for fields.Len() < 16<<20 {
		fmt.Fprintf(&fields, `"label-%d":"%08x",`, rand.IntN(9), rand.Uint32())
	}
	return fields.String()
}()

func checked[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (s step) key(index int) string {
	number := index * s.Stride % s.Keys
	key := strings.Replace(s.Key, "{folder}", fmt.Sprintf("%03d", number%folders), 1)
	key = strings.Replace(key, "{digit}", fmt.Sprint(number%10), 1)
	return strings.Replace(key, "{number}", fmt.Sprintf("%09d", number), 1)
}

func (s step) options() []clientv3.OpOption {
	options := []clientv3.OpOption{clientv3.WithLimit(s.Limit), clientv3.WithRev(s.Revision)}
	for _, name := range s.Options {
		options = append(options, namedOptions[name]...)
	}
	return options
}

func (s step) operation(index int) clientv3.Op {
	if s.Kind == "delete" {
		return clientv3.OpDelete(s.key(index), s.options()...)
	}
	start := rand.IntN(len(text) - s.Bytes)
	return clientv3.OpPut(s.key(index), text[start:start+s.Bytes])
}

// write makes one revision. It returns that, or the number of keys that a single deletion has removed.
func (s step) write(ctx context.Context, client *clientv3.Client, call int) int64 {
	if s.Batch == 1 {
		response := checked(client.Do(ctx, s.operation(call)))
		if deletion := response.Del(); deletion != nil {
			return deletion.Deleted
		}
		return response.Put().Header.Revision
	}
	operations := make([]clientv3.Op, s.Batch)
	for index := range operations {
		operations[index] = s.operation(call*s.Batch + index)
	}
	return checked(client.Txn(ctx).Then(operations...).Commit()).Header.Revision
}

// pages reads a prefix as an API server does, and returns the sum of the counts of all pages.
func (s step) pages(ctx context.Context, client *clientv3.Client) (counts int64) {
	options := append(s.options(), clientv3.WithRange(clientv3.GetPrefixRangeEnd(s.Key)))
	for from := s.Key; ; {
		page := checked(client.Get(ctx, from, options...))
		counts += page.Count
		if !page.More {
			return counts
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

func (s step) watch(ctx context.Context, client *clientv3.Client, call int) (events int64) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for response := range client.Watch(ctx, s.key(call), s.options()...) {
		events += int64(len(checked(response.Events, response.Err())))
		if events >= int64(s.Events) {
			return events
		}
	}
	log.Fatalf("the watch has ended after %d of %d events", events, s.Events)
	return 0
}

func (s step) call(ctx context.Context, client *clientv3.Client, call int) int64 {
	switch s.Kind {
	case "put", "delete":
		return s.write(ctx, client, call)
	case "get":
		response := checked(client.Get(ctx, s.key(call), s.options()...))
		return response.Count + int64(len(response.Kvs))
	case "pages":
		return s.pages(ctx, client)
	case "watch":
		return s.watch(ctx, client, call)
	case "lease":
		lease := checked(client.Grant(ctx, leaseSeconds))
		checked(client.Put(ctx, s.key(call), "", clientv3.WithLease(lease.ID)))
		return lease.TTL
	case "expiry":
		for checked(client.Get(ctx, s.Key, append(s.options(), clientv3.WithCountOnly())...)).Count > 0 {
			time.Sleep(expiryPoll)
		}
		return 0
	case "hash":
		return checked(client.HashKV(ctx, client.Endpoints()[0], 0)).HashRevision
	case "snapshot":
		file := checked(client.SnapshotWithVersion(ctx)).Snapshot
		defer file.Close()
		// The files differ in size, but each consists of whole sectors and a hash.
		return checked(io.Copy(io.Discard, file)) % 512
	case "compact":
		return checked(client.Compact(ctx, s.Revision, clientv3.WithCompactPhysical())).Header.Revision
	}
	log.Fatalf("there is no step of the kind %q", s.Kind)
	return 0
}

func (s step) run(endpoint string) result {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	// The member may have restarted, so each step connects before its time begins.
	client := checked(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()}))
	defer client.Close()
	checked(client.Get(ctx, "connected"))

	var begun, answer atomic.Int64
	var callers sync.WaitGroup
	start := time.Now()
	for range s.Callers {
		callers.Go(func() {
			for call := int(begun.Add(1)); call <= s.Calls; call = int(begun.Add(1)) {
				answer.Add(s.call(ctx, client, call-1))
			}
		})
	}
	callers.Wait()
	return result{time.Since(start).Seconds(), answer.Load()}
}

func main() {
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var next step
		if err := input.Decode(&next); err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s\n", checked(json.Marshal(next.run(os.Args[1]))))
	}
}
