package clients

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func getStream(ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	stream, err := client.GetStream(ctx, key, options...)
	if err != nil {
		return nil, err
	}
	return clientv3.GetStreamToGetResponse(stream)
}

func TestRangeStreamAnswersLikeRange(t *testing.T) {
	ctx, client := connect(t)
	var middle int64
	for at := range 50 {
		put := got(client.Put(ctx, fmt.Sprintf("stream/%02d", at), fmt.Sprint(at)))(t)
		if at == 25 {
			middle = put.Header.Revision
		}
	}
	for name, option := range map[string]clientv3.OpOption{
		"all":      clientv3.WithLimit(0),
		"limit":    clientv3.WithLimit(33),
		"keys":     clientv3.WithKeysOnly(),
		"count":    clientv3.WithCountOnly(),
		"revision": clientv3.WithRev(middle),
	} {
		whole := got(client.Get(ctx, "stream/", clientv3.WithPrefix(), option))(t)
		streamed := got(getStream(ctx, client, "stream/", clientv3.WithPrefix(), option))(t)
		equal(t, name+": records", fmt.Sprint(streamed.Kvs), fmt.Sprint(whole.Kvs))
		equal(t, name+": count", streamed.Count, whole.Count)
		equal(t, name+": more", streamed.More, whole.More)
	}
	_, err := getStream(ctx, client, "stream/", clientv3.WithPrefix(), clientv3.WithRev(1<<60))
	refused(t, err, rpctypes.ErrFutureRev)
}

// Kubernetes fills its watch cache like this: it lists with RangeStream and watches from the revision after the header.
func TestWatchContinuesRangeStreamBesideWriter(t *testing.T) {
	ctx, client := connect(t)
	for at := range 30 {
		must(t, second(client.Put(ctx, fmt.Sprintf("cache/%02d", at), strings.Repeat("x", 100_000))))
	}
	must(t, second(client.Put(ctx, "cache/counter", "")))
	writing, stop := context.WithCancel(ctx)
	stopped := make(chan error)
	go func() {
		var err error
		for err == nil && writing.Err() == nil {
			_, err = client.Put(ctx, "cache/counter", "")
		}
		stopped <- err
	}()
	defer func() {
		stop()
		must(t, <-stopped)
	}()
	for range 20 {
		list := got(getStream(ctx, client, "cache/", clientv3.WithPrefix()))(t)
		equal(t, "records", len(list.Kvs), 31)
		watching, cancel := context.WithCancel(ctx)
		next := <-client.Watch(watching, "cache/", clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1))
		cancel()
		must(t, next.Err())
		equal(t, "a change arrives", len(next.Events) > 0, true)
		equal(t, "version of the first change", next.Events[0].Kv.Version, list.Kvs[30].Version+1)
	}
}
