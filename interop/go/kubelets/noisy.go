package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	configMapsPath = "/api/v1/namespaces/kube-system/configmaps"
	configMapBytes = 64 << 10
	// guessers is the number of connections that retry an old password.
	guessers = 45
	// flooders is the number of a flood's requests in flight, on each of its two ways.
	flooders = 32
)

func configMap(name string, version, bytes int) string {
	return fmt.Sprintf(`{"metadata":{"name":%q},"data":{"version":"%d","filler":%q}}`, name, version, strings.Repeat("x", bytes))
}

// says tells whether `err` is this error of etcd's, directly or in a response of the API server.
func says(err, ofEtcd error) bool { return err != nil && strings.Contains(err.Error(), ofEtcd.Error()) }

// grantLeases grants leases with one key each, which end in the second before `due`. On a slow
// machine the last ones end later.
func (t *tenant) grantLeases(count int, due time.Time) {
	var workers sync.WaitGroup
	ctx := context.Background()
	for worker := range workersMax {
		workers.Go(func() {
			for number := worker; number < count; number += workersMax {
				lease := must(t.client.Grant(ctx, max(int64(time.Until(due).Seconds()), 1)))
				_, err := t.client.Put(ctx, fmt.Sprint(t.prefix, "leased/", number), "", clientv3.WithLease(lease.ID))
				check(err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound), "a put with a lease has failed: %v", err)
			}
		})
	}
	workers.Wait()
}

// leasedKeys counts the keys of those leases at a revision, or now if that is 0.
func (t *tenant) leasedKeys(root *clientv3.Client, revision int64) int64 {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithRev(revision)}
	return must(root.Get(context.Background(), t.prefix+"leased/", options...)).Count
}

// exhaust leaves `room` bytes of the quota free, and writes until that is refused.
func (t *tenant) exhaust(room int64, write func(number int) error) (before, after usage) {
	before = t.usage()
	quota := max(before.Live, before.History) + room
	t.store.ctl("quota", "set", t.prefix, "--bytes", fmt.Sprint(quota))
	for written := int64(0); ; {
		switch err := write(int(written)); {
		case err == nil:
			written++
			check(written*configMapBytes <= 2*quota, "%d writes have passed the quota", written)
		case says(err, rpctypes.ErrNoSpace):
			check(written*configMapBytes > room/2, "only %d writes have fitted the quota", written)
			fmt.Printf("after %d writes the noisy tenant gets: %v\n", written, err)
			return before, t.usage()
		default:
			check(says(err, rpctypes.ErrTooManyRequests), "a write has failed: %v", err)
		}
	}
}

func (t *tenant) create(name string, bytes int) error {
	_, err := t.api.text("POST", configMapsPath, configMap(name, -1, bytes))
	return err
}

// fill fills the quota with live keys.
func (t *tenant) fill() {
	t.exhaust(roomBytes, func(number int) error { return t.create(fmt.Sprint("filler-", number), configMapBytes) })
}

// rewrite fills the room for old versions with the history of one key.
func (t *tenant) rewrite() {
	before, after := t.exhaust(2*configMapBytes, func(number int) error {
		_, err := t.api.text("PUT", configMapsPath+"/filler-0", configMap("filler-0", number, configMapBytes))
		return err
	})
	check(after.Live+after.History > 2*(after.Quota.BytesMax-configMapBytes), "rewriting has not filled the history: %+v, then %+v", before, after)
}

// readAndDelete makes the calls that neither a full quota nor a flood of writes may stop.
func (t *tenant) readAndDelete() {
	for _, call := range [][2]string{{"GET", "/filler-1"}, {"GET", "?limit=1"}, {"DELETE", "/filler-1"}} {
		_, err := t.api.text(call[0], configMapsPath+call[1], "")
		check(err == nil, "the noisy tenant's %v has failed: %v", call, err)
	}
}

// recoverSpace compacts the history, after which the tenant can write again.
func (t *tenant) recoverSpace(root *clientv3.Client) {
	ctx := context.Background()
	must(root.Compact(ctx, must(root.Get(ctx, "probe")).Header.Revision))
	await("a write after the compaction", func() bool { return t.create("again", configMapBytes) == nil })
}

// flood is writes above a tenant's rate and quota, through its API server and directly.
type flood struct {
	ends    atomic.Bool
	workers sync.WaitGroup
	began   time.Time
	ways    [2]refusals
}

type refusals struct{ ofRate, ofQuota atomic.Int64 }

// startFlood returns when both ways have met both limits.
func (t *tenant) startFlood() *flood {
	f, value := &flood{began: time.Now()}, strings.Repeat("x", 1024)
	// A call costs the API server far more than the store, and all share this machine.
	f.send(&f.ways[0], *floodRate/10, func(turn int) error { return t.create(fmt.Sprint("flood-", turn), len(value)) })
	f.send(&f.ways[1], *floodRate, func(int) error {
		_, err := t.client.Put(context.Background(), t.prefix+"flood", value)
		return err
	})
	for index := range f.ways {
		way := &f.ways[index]
		await("a flood's refusals", func() bool { return way.ofRate.Load() > 0 && way.ofQuota.Load() > 0 })
	}
	return f
}

// send writes at a rate. Workers that are behind it do not pause.
func (f *flood) send(way *refusals, perSecond int, write func(turn int) error) {
	for worker := range flooders {
		f.workers.Go(func() {
			for turn := worker; !f.ends.Load(); turn += flooders {
				time.Sleep(time.Until(f.began.Add(time.Duration(turn) * time.Second / time.Duration(perSecond))))
				switch err := write(turn); {
				case says(err, rpctypes.ErrTooManyRequests):
					way.ofRate.Add(1)
				case says(err, rpctypes.ErrNoSpace):
					way.ofQuota.Add(1)
				default:
					check(err == nil, "a write of the flood has failed: %v", err)
				}
			}
		})
	}
}

func (f *flood) stop() {
	f.ends.Store(true)
	f.workers.Wait()
	for index, name := range []string{"through the API server", "directly"} {
		fmt.Printf("the flood %s, in %.0f s: %d writes refused by the rate, %d by the quota\n",
			name, time.Since(f.began).Seconds(), f.ways[index].ofRate.Load(), f.ways[index].ofQuota.Load())
	}
}

// retryOldPassword returns once all connections are open and a login was refused.
func (t *tenant) retryOldPassword() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var opened, workers sync.WaitGroup
	var refused atomic.Int64
	opened.Add(guessers)
	for range guessers {
		workers.Go(func() {
			client := t.connectToFirst()
			defer client.Close()
			must(client.AuthStatus(ctx))
			opened.Done()
			for {
				err := t.logIn(ctx, client, "old password")
				if ctx.Err() != nil {
					return
				}
				check(errors.Is(err, rpctypes.ErrAuthFailed), "a login with an old password has got: %v", err)
				refused.Add(1)
			}
		})
	}
	opened.Wait()
	await("a refused login", func() bool { return refused.Load() > 0 })
	return func() {
		cancel()
		workers.Wait()
	}
}
