// An old Go client, unmodified, against the three members in ENDPOINTS. Both versions share this file; names_test.go
// imports the one under test.
package old

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

const patience = 60 * time.Second

var endpoints = strings.Split(os.Getenv("ENDPOINTS"), ",")

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T, endpoints []string) (context.Context, *etcdClient) {
	client, err := newClient(config{Endpoints: endpoints, DialTimeout: patience})
	check(t, err)
	t.Cleanup(func() { client.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx, client
}

func TestEveryEndpointAnswers(t *testing.T) {
	// The form of the endpoints decides what the client sends as :authority.
	for _, scheme := range []string{"", "http://"} {
		var urls []string
		for _, endpoint := range endpoints {
			urls = append(urls, scheme+endpoint)
		}
		ctx, client := connect(t, urls)
		for answered := map[uint64]bool{}; len(answered) < len(urls); {
			put, err := client.Put(ctx, "key", "value")
			check(t, err)
			answered[put.Header.MemberId] = true
		}
		for _, url := range urls {
			_, err := client.Status(ctx, url)
			check(t, err)
		}
		lease, err := client.Grant(ctx, 60)
		check(t, err)
		_, err = client.KeepAliveOnce(ctx, lease.ID)
		check(t, err)
	}
}

func TestAnswerBeyondFourMiBArrivesWhole(t *testing.T) {
	ctx, client := connect(t, endpoints)
	const count = 5
	value := func(n int) string { return strings.Repeat(strconv.Itoa(n), 1_000_000) }
	for n := range count {
		_, err := client.Put(ctx, fmt.Sprint("large/", n), value(n))
		check(t, err)
	}
	found, err := client.Get(ctx, "large/", withPrefix())
	check(t, err)
	if len(found.Kvs) != count {
		t.Fatalf("got %d keys, want %d", len(found.Kvs), count)
	}
	for n, pair := range found.Kvs {
		if string(pair.Value) != value(n) {
			t.Errorf("%s has another value", pair.Key)
		}
	}
}

// The last test, because the member stays dead.
func TestWatchResumesWhenItsMemberDies(t *testing.T) {
	ctx, client := connect(t, endpoints)
	watch := client.Watch(ctx, "watched")
	_, err := client.Put(ctx, "watched", "first")
	check(t, err)
	first := <-watch
	if len(first.Events) != 1 {
		t.Fatalf("got %v, want one event", first)
	}

	var victim int
	var survivors []string
	for n, endpoint := range endpoints {
		status, err := client.Status(ctx, endpoint)
		check(t, err)
		if status.Header.MemberId == first.Header.MemberId {
			victim, err = strconv.Atoi(strings.Split(os.Getenv("MEMBER_PIDS"), ",")[n])
			check(t, err)
		} else {
			survivors = append(survivors, endpoint)
		}
	}
	if victim == 0 {
		t.Fatal("no member serves the watch")
	}

	// The member is frozen first, so that the watch has missed changes when it resumes.
	check(t, syscall.Kill(victim, syscall.SIGSTOP))
	_, writer := connect(t, survivors)
	write := func(value string) {
		for {
			if _, err := writer.Put(ctx, "watched", value); err == nil {
				return
			}
			check(t, ctx.Err())
		}
	}
	write("missed")
	check(t, syscall.Kill(victim, syscall.SIGKILL))
	write("last")

	version := first.Events[0].Kv.Version
	for response := range watch {
		check(t, response.Err())
		for _, event := range response.Events {
			version++
			if event.Kv.Version != version {
				t.Fatalf("got version %d, want %d", event.Kv.Version, version)
			}
			if string(event.Kv.Value) == "last" {
				return
			}
		}
	}
	t.Fatal("the watch ended")
}
