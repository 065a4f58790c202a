// history runs random reads, writes and transactions of etcd's client on an empty cluster, and prints them as JSON lines for
// quorate-check's `judge revision`. It fails if a request does, or if a watch of all keys differs from the acknowledged writes.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	keys = 4
	// emptyRevision is that of a cluster without writes.
	emptyRevision = 1
	// patience is longer than any answer should take.
	patience = time.Minute
)

var (
	endpoints = flag.String("endpoints", "", "where the clients work, separated by commas; each has a watch")
	witnesses = flag.String("witnesses", "", "further endpoints, which are only watched")
	clients   = flag.Int("clients", 4, "at each endpoint")
	requests  = flag.Int("requests", 100, "of each client")
	seed      = flag.Uint64("seed", 1, "chooses the requests")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	working := strings.Split(*endpoints, ",")
	watched := append(slices.Clone(working), strings.FieldsFunc(*witnesses, func(r rune) bool { return r == ',' })...)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var workers []*worker
	var watches []clientv3.WatchChan
	begun := time.Now()
	for at, endpoint := range watched {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		defer client.Close()
		watches = append(watches, client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(emptyRevision)))
		for i := 0; i < *clients && at < len(working); i++ {
			id := len(workers)
			random := rand.New(rand.NewPCG(*seed, uint64(id)))
			workers = append(workers, &worker{id: id, kv: client, random: random, begun: begun, seen: map[string]int64{}})
		}
	}

	failures := make([]error, len(workers))
	var group sync.WaitGroup
	for _, w := range workers {
		group.Go(func() { failures[w.id] = w.work(*requests) })
	}
	group.Wait()
	if err := errors.Join(failures...); err != nil {
		return err
	}
	// No write can hide behind this one.
	if err := workers[0].put("last"); err != nil {
		return err
	}

	var written []change
	out := json.NewEncoder(os.Stdout)
	for _, w := range workers {
		written = append(written, w.written...)
		for _, operation := range w.history {
			if err := out.Encode(operation); err != nil {
				return err
			}
		}
	}
	slices.SortStableFunc(written, func(a, b change) int { return cmp.Compare(a.revision, b.revision) })
	for at, watch := range watches {
		if err := expect(watch, written); err != nil {
			return fmt.Errorf("the watch at %s: %w", watched[at], err)
		}
	}
	return nil
}

// expect fails unless the watch reports exactly these changes first.
func expect(watch clientv3.WatchChan, written []change) error {
	for len(written) > 0 {
		select {
		case response, isOpen := <-watch:
			if !isOpen || response.Err() != nil {
				return fmt.Errorf("it ends before %+v: %v", written[0], response.Err())
			}
			for _, event := range response.Events {
				got := change{event.Kv.ModRevision, string(event.Kv.Key), string(event.Kv.Value), event.Type == clientv3.EventTypeDelete}
				if len(written) == 0 || got != written[0] {
					return fmt.Errorf("it reports %+v, and clients wrote %+v", got, written[:min(1, len(written))])
				}
				written = written[1:]
			}
		case <-time.After(patience):
			return fmt.Errorf("it does not report %+v", written[0])
		}
	}
	return nil
}
