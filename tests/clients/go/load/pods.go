package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// pods writes objects as an API server does, and checks their events on each member.
type pods struct {
	ctx     context.Context
	clients []*clientv3.Client
	// The last revision of each object, or 0. Each caller has objects of its own, so every comparison must hold.
	revisions [objects]int64
	// The number of events that all watchers have received.
	events atomic.Int64
}

func keyOf(object int) string {
	return fmt.Sprintf("%sdefault/pod-%05d", prefix, object)
}

func listAndWatch(ctx context.Context, members []string) *pods {
	p := &pods{ctx: ctx}
	for _, member := range members {
		p.clients = append(p.clients, connect(member))
	}

	listed := map[string]int64{}
	for _, kv := range must(p.clients[0].Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())).Kvs {
		listed[string(kv.Key)] = kv.ModRevision
	}
	for object := range objects {
		p.revisions[object] = listed[keyOf(object)]
	}
	for _, client := range p.clients {
		go p.check(watch(ctx, client, prefix), maps.Clone(listed))
	}
	return p
}

// check requires each event to follow the last one of its key.
func (p *pods) check(responses clientv3.WatchChan, revisions map[string]int64) {
	for response := range responses {
		for _, event := range must(response.Events, response.Err()) {
			key := string(event.Kv.Key)
			hasPrevious := event.IsCreate() || len(event.PrevKv.GetValue()) == objectBytes
			if len(event.Kv.Value) != objectBytes || !hasPrevious || event.PrevKv.GetModRevision() != revisions[key] {
				log.Fatalf("wrong event for %s at revision %d", key, event.Kv.ModRevision)
			}
			revisions[key] = event.Kv.ModRevision
			p.events.Add(1)
		}
	}
}

func (p *pods) createAll() int64 {
	inEachCaller(func(caller int) {
		for object := caller; object < objects; object += *callers {
			p.write(object)
		}
	})
	p.awaitEvents(objects)
	return objects
}

func (p *pods) updateAtRandom() int64 {
	share := objects / *callers
	writes := repeat(func(caller int) { p.write(caller*share + rand.N(share)) })
	p.awaitEvents(writes)
	return writes
}

func (p *pods) write(object int) {
	key := keyOf(object)
	response := must(p.clients[object%len(p.clients)].Txn(p.ctx).
		If(clientv3.Compare(clientv3.ModRevision(key), "=", p.revisions[object])).
		Then(clientv3.OpPut(key, value(objectBytes))).
		Else(clientv3.OpGet(key)).
		Commit())
	if !response.Succeeded {
		log.Fatalf("the comparison of %s failed", key)
	}
	p.revisions[object] = response.Header.Revision
}

func (p *pods) awaitEvents(writes int64) {
	expected := writes * int64(len(p.clients))
	for p.events.Load() != expected {
		if p.ctx.Err() != nil {
			log.Fatalf("the watchers got %d events instead of %d", p.events.Load(), expected)
		}
		time.Sleep(time.Millisecond)
	}
}
