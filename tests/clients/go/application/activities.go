package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const writtenKey = "app/written"

func write(ctx context.Context, client *clientv3.Client, succeeded func(*pb.ResponseHeader)) error {
	for {
		response, err := client.Put(ctx, writtenKey, "")
		if err != nil {
			return err
		}
		succeeded(response.Header)
		time.Sleep(interval)
	}
}

// watch reports the revision of each event.
func watch(ctx context.Context, client *clientv3.Client, succeeded func(*pb.ResponseHeader)) error {
	for response := range client.Watch(ctx, writtenKey) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			succeeded(&pb.ResponseHeader{ClusterId: response.Header.ClusterId, Revision: event.Kv.ModRevision})
		}
	}
	return errors.New("the watch has ended")
}

func renewLease(ctx context.Context, client *clientv3.Client, succeeded func(*pb.ResponseHeader)) error {
	lease, err := client.Grant(ctx, int64(*ttl))
	if err != nil {
		return err
	}
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	for renewal := range renewals {
		succeeded(renewal.ResponseHeader)
	}
	return errors.New("the lease is lost")
}

// holdLock takes a lock once, and then keeps checking that it is the owner.
func holdLock(ctx context.Context, client *clientv3.Client, succeeded func(*pb.ResponseHeader)) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(*ttl))
	if err != nil {
		return err
	}
	defer session.Close()

	mutex := concurrency.NewMutex(session, "app/held")
	if err := mutex.Lock(ctx); err != nil {
		return fmt.Errorf("lock: %w", err)
	}
	for {
		header, err := confirmOwner(ctx, session, mutex, "app/held")
		if err != nil {
			return err
		}
		succeeded(header)
		time.Sleep(5 * interval)
	}
}

// contend takes turns with another session, so a switchover meets Lock, Unlock and the wait between them.
func contend(ctx context.Context, client *clientv3.Client, succeeded func(*pb.ResponseHeader)) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(*ttl))
	if err != nil {
		return err
	}
	defer session.Close()

	mutex := concurrency.NewMutex(session, "app/contended")
	for {
		// A failover can bring back the key of this session's previous turn, and Lock would wait for that key for ever.
		limited, cancel := context.WithTimeout(ctx, time.Duration(*ttl)*time.Second)
		err := mutex.Lock(limited)
		cancel()
		if err != nil {
			return fmt.Errorf("lock: %w", err)
		}
		time.Sleep(3 * interval)
		header, err := confirmOwner(ctx, session, mutex, "app/contended")
		if err != nil {
			return err
		}
		if err := mutex.Unlock(ctx); err != nil {
			return fmt.Errorf("unlock: %w", err)
		}
		succeeded(header)
	}
}

// confirmOwner fails unless the session is alive, and its key is the first in the queue of the lock.
func confirmOwner(ctx context.Context, session *concurrency.Session, mutex *concurrency.Mutex, lock string) (*pb.ResponseHeader, error) {
	first := clientv3.OpGet(lock, clientv3.WithFirstCreate()...)
	response, err := session.Client().Txn(ctx).If(mutex.IsOwner()).Then(first).Commit()
	if err != nil {
		return nil, fmt.Errorf("confirm the owner: %w", err)
	}
	if !response.Succeeded || string(response.Responses[0].GetResponseRange().Kvs[0].Key) != mutex.Key() {
		return nil, errors.New("the lock is lost")
	}

	select {
	case <-session.Done():
		return nil, errors.New("the session has ended")
	default:
		return response.Header, nil
	}
}
