package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

const (
	resumedWatches  = 60
	podsPerRevision = 4
	// The watches begin within this share of the history, from its start.
	resumedPercent = 80
)

// resume measures the CPU that one member takes for the watches of an API server that reconnects.
// Each has a connection and a revision of its own, and one event behind a history of other keys.
func resume() {
	s := startSingle("")
	defer s.stop()
	var revisions []int64
	value := make([]byte, podBytes)
	for first := 0; first < podCount(); first += podsPerRevision {
		var puts []clientv3.Op
		for pod := range podsPerRevision {
			rand.Read(value)
			puts = append(puts, clientv3.OpPut(podKey(first+pod), string(value)))
		}
		revisions = append(revisions, s.commit(puts))
	}
	prefix := func(watch int) string { return fmt.Sprintf("/quiet/%d/", watch) }
	var puts []clientv3.Op
	for watch := range resumedWatches {
		puts = append(puts, clientv3.OpPut(prefix(watch)+"key", ""))
	}
	s.commit(puts)
	time.Sleep(cutTime)

	var cpuMs, wallMs []float64
	for range *rounds {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		var clients []*clientv3.Client
		for range resumedWatches {
			client := must(cluster.Connect(s.leader.Client))
			must(client.Get(ctx, "first"))
			clients = append(clients, client)
		}
		s.awaitRest()
		before, begun := cpuTime(s.leader), time.Now()
		var all sync.WaitGroup
		for watch, client := range clients {
			all.Go(func() {
				from := revisions[watch*len(revisions)*resumedPercent/100/resumedWatches]
				reply := <-client.Watch(ctx, prefix(watch), clientv3.WithPrefix(), clientv3.WithRev(from))
				if len(reply.Events) != 1 {
					check(errors.Join(fmt.Errorf("a watch has got %d events in place of one", len(reply.Events)), reply.Err()))
				}
			})
		}
		all.Wait()
		cpuMs = append(cpuMs, 1e3*(cpuTime(s.leader)-before).Seconds())
		wallMs = append(wallMs, 1e3*time.Since(begun).Seconds())
		cancel()
		for _, client := range clients {
			client.Close()
		}
	}
	printJSON(map[string]any{"watches": resumedWatches, "cpu_ms": cpuMs, "wall_ms": wallMs})
}
