package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	pauseMax       = 3 * time.Second
	sessionSeconds = 5
)

// underLoad takes over beside one client that writes, watches, and holds a lock.
func (t *trial) underLoad() {
	client, ctx := connect(t.source.Endpoints()), context.Background()
	defer client.Close()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionSeconds))
	must(err)
	lock := concurrency.NewMutex(session, "lock")
	must(lock.Lock(ctx))
	long, err := client.Grant(ctx, 3600)
	must(err)
	granted := time.Now()
	events := client.Watch(ctx, "load/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	revision := (<-events).Header.Revision

	var ends atomic.Bool
	var writers sync.WaitGroup
	var mu sync.Mutex
	acked, last, pause := map[int64]string{}, time.Now(), time.Duration(0)
	for writer := range 4 {
		writers.Go(func() {
			for n := 0; !ends.Load(); n++ {
				key := fmt.Sprintf("load/%d/%d", writer, n)
				limited, cancel := context.WithTimeout(ctx, pauseMax)
				if reply, err := client.Put(limited, key, ""); err == nil {
					mu.Lock()
					acked[reply.Header.Revision], last, pause = key, time.Now(), max(pause, time.Since(last))
					mu.Unlock()
				}
				cancel()
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	await("an aged lease", func() bool { return time.Since(granted) > 3*time.Second })
	t.succeeds("take-over", "--stop-hook", stopHook)
	over := time.Now()
	await("a session's TTL", func() bool { return time.Since(over) > (sessionSeconds+2)*time.Second })
	ends.Store(true)
	writers.Wait()
	check(last.After(over) && pause < pauseMax, "writes paused for %v", max(pause, time.Since(last)))

	left, err := client.TimeToLive(ctx, long.ID)
	must(err)
	check(left.TTL > 3560 && left.TTL < 3600-int64(time.Since(over).Seconds()), "the long lease has %d s left", left.TTL)
	held, err := client.Txn(ctx).If(lock.IsOwner()).Commit()
	check(err == nil && held.Succeeded && session.Ctx().Err() == nil, "the lock or its session has ended: %v", err)
	stored, err := client.Get(ctx, "load/", clientv3.WithPrefix())
	must(err)
	keys := map[int64]string{}
	for _, pair := range stored.Kvs {
		keys[pair.ModRevision] = string(pair.Key)
	}
	for at, key := range acked {
		check(keys[at] == key, "the write of %s at revision %d is lost", key, at)
	}
	for revision < stored.Header.Revision {
		select {
		case reply := <-events:
			check(len(reply.Events) > 0, "the watch has ended: %v", reply.Err())
			for _, event := range reply.Events {
				revision++
				check(event.Kv.ModRevision == revision && keys[revision] == string(event.Kv.Key), "the event of revision %d is lost", revision)
			}
		case <-time.After(10 * time.Second):
			check(false, "no event after revision %d", revision)
		}
	}
	fmt.Printf("%d writes, none lost; they paused for %v\n", len(acked), pause.Round(time.Millisecond))
}
