package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	pauseMax       = 3 * time.Second
	sessionSeconds = 10
)

// writers repeat requests, and measure the longest time in which none was acknowledged.
type writers struct {
	group sync.WaitGroup
	ends  atomic.Bool
	mu    sync.Mutex
	acked []string
	last  time.Time
	pause time.Duration
}

// add starts a writer. `write` gets a new name each time, and returns a text to keep.
func (w *writers) add(prefix string, write func(ctx context.Context, name string) (string, error)) {
	w.group.Go(func() {
		for n := 0; !w.ends.Load(); n++ {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			if text, err := write(ctx, fmt.Sprint(prefix, n)); err == nil {
				w.mu.Lock()
				if w.acked = append(w.acked, text); !w.last.IsZero() {
					w.pause = max(w.pause, time.Since(w.last))
				}
				w.last = time.Now()
				w.mu.Unlock()
			}
			cancel()
			time.Sleep(5 * time.Millisecond)
		}
	})
}

func (w *writers) awaitWrite() {
	began := time.Now()
	await("a write", func() bool { w.mu.Lock(); defer w.mu.Unlock(); return w.last.After(began) })
}

func (w *writers) stop() {
	w.ends.Store(true)
	w.group.Wait()
}

func (w *writers) report(what string) {
	fmt.Printf("%d %s, none lost; they paused for %v\n", len(w.acked), what, w.pause.Round(time.Millisecond))
	check(w.pause < pauseMax || !*all, "the pause is over %v", pauseMax)
}

func next[T any](events <-chan T) (event T) {
	select {
	case event = <-events:
	case <-time.After(time.Minute):
		check(false, "no event has come")
	}
	return event
}

// watch returns the events of a prefix, and the revision after which they begin.
func watch(client *clientv3.Client, prefix string) (<-chan clientv3.WatchResponse, int64) {
	var replies clientv3.WatchChan
	var created clientv3.WatchResponse
	// A member of etcd may refuse a token that another member has just issued.
	await("a watch", func() bool {
		replies = client.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		if created = next(replies); !created.Created || created.Err() != nil {
			fmt.Println("the source has refused a watch:", created.Err())
			return false
		}
		return true
	})
	// The client drops a watch's last error unless it is read at once.
	events := make(chan clientv3.WatchResponse, 100_000)
	go func() {
		defer close(events)
		for reply := range replies {
			events <- reply
		}
	}()
	return events, created.Header.Revision
}

// underLoad takes over beside one client that writes, watches, holds a lock, and adds roles, which the fence lets through.
func (t *trial) underLoad() {
	client, ctx := t.connect(t.source), context.Background()
	defer client.Close()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionSeconds))
	must(err)
	lock := concurrency.NewMutex(session, "lock")
	must(lock.Lock(ctx))
	left := func(id clientv3.LeaseID) int64 {
		reply, err := client.TimeToLive(ctx, id)
		must(err)
		return reply.TTL
	}
	long, err := client.Grant(ctx, 3600)
	must(err)
	events, revision := watch(client, "load/")

	var puts, roles writers
	for writer := range 4 {
		puts.add(fmt.Sprintf("load/%d/", writer), func(ctx context.Context, key string) (string, error) {
			reply, err := client.Put(ctx, key, "")
			if err != nil {
				return "", err
			}
			return fmt.Sprint(key, "@", reply.Header.Revision), nil
		})
	}
	await("an aged lease", func() bool { return left(long.ID) <= 3595 })
	roles.add("role", func(ctx context.Context, name string) (string, error) {
		_, err := client.RoleAdd(ctx, name)
		return name, err
	})
	before, began := left(long.ID), time.Now()
	fmt.Print(t.succeeds("take-over", "--stop-hook", stopHook))
	over := time.Now()
	puts.awaitWrite()
	roles.stop()
	// Rounding and an election timeout add up to 2 s. On a slow machine the reading may fail, and the TTL restarts.
	after := left(long.ID)
	check(after >= before-int64(time.Since(began).Seconds())-1 && (after <= before+2 || !*all), "a lease of %d s has %d s left", before, after)
	least := left(session.Lease())
	await("a renewal", func() bool {
		now := left(session.Lease())
		least = min(least, now)
		return now > least && (!*all || time.Since(over) > (sessionSeconds+2)*time.Second)
	})
	puts.stop()

	held, err := client.Txn(ctx).If(lock.IsOwner()).Commit()
	check(err == nil && held.Succeeded && session.Ctx().Err() == nil, "the lock or its session has ended: %v", err)
	listed, err := client.RoleList(ctx)
	must(err)
	for _, role := range roles.acked {
		check(slices.Contains(listed.Roles, role), "%s is lost", role)
	}
	stored, err := client.Get(ctx, "load/", clientv3.WithPrefix())
	must(err)
	has := map[string]bool{}
	for _, pair := range stored.Kvs {
		has[fmt.Sprint(string(pair.Key), "@", pair.ModRevision)] = true
	}
	for _, put := range puts.acked {
		check(has[put], "the write %s is lost", put)
	}
	for revision < stored.Header.Revision {
		reply := next(events)
		check(len(reply.Events) > 0, "the watch has ended after revision %d: %v", revision, reply.Err())
		for _, event := range reply.Events {
			revision++
			check(event.Kv.ModRevision == revision && has[fmt.Sprint(string(event.Kv.Key), "@", revision)], "the event of revision %d is lost", revision)
		}
	}
	fmt.Printf("%d new roles, none lost; a lease of %d s has %d s left\n", len(roles.acked), before, after)
	puts.report("puts")
}
